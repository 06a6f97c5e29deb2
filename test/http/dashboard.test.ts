import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { Dashboard } from '../../lib/http/dashboard.js'
import { readPage } from '../../lib/http/page-files.js'

t.test("the dashboard serves only web assets, and Dashboard.load() returns undefined if it isn't built", async (t) => {
  const folder = t.testdir()
  t.equal(await Dashboard.load(() => readPage(join(folder, 'nowhere'))), undefined)
  t.equal(await Dashboard.load(() => readPage(folder)), undefined)
  await writeFile(join(folder, 'index.html'), '<!doctype html>')
  await writeFile(join(folder, 'secrets.env'), 'x')
  const loaded = await Dashboard.load(() => readPage(folder))
  t.ok(loaded)
  await writeFile(join(folder, 'a.js'), 'alert(1)')
  const withScript = await Dashboard.load(() => readPage(folder))
  const isGzipped = (accepted?: string): boolean => {
    let headers = {}
    const response = { writeHead: (_: number, given: object) => (headers = given), end: () => undefined }
    const request = { headers: { 'accept-encoding': accepted } }
    t.equal(withScript?.file({ request, response } as never, 'a.js'), true)
    return 'content-encoding' in headers
  }
  for (const accepted of ['gzip', 'br, gzip;q=0.5', 'gzip;q=1']) t.equal(isGzipped(accepted), true, accepted)
  for (const accepted of ['br', 'gzip;q=0', 'gzip; q=0.0, br']) t.equal(isGzipped(accepted), false, accepted)
  t.equal(isGzipped(), false)
  const exchange = {
    request: { headers: {} },
    response: { writeHead: () => undefined, end: () => t.fail('a response was sent') },
  }
  for (const name of ['secrets.env', 'index.html', 'nothing', '../full/secrets.env']) {
    t.equal(loaded?.file(exchange as never, name), false, name)
  }
})
