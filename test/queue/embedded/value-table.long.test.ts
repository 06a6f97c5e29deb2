import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import t from 'tap'
import { requireCapability } from '../../../lib/queue/capabilities.js'
import { openQueue } from '../../../lib/work/index.js'
import { releasedPackage } from '../../fixtures/release.js'
import { folder } from '../../work/fixtures/queued.js'

/** Runs one job on the file queue, then prints its result and the number of job names that still have jobs. */
const program = `
const [, top, url] = process.argv
const { Telepathine } = await import(top + '/index.js')
const { Dispatcher, openQueue } = await import(top + '/work/index.js')
const queue = await openQueue(url)
const peer = await new Telepathine(0).start().ready()
const work = new Dispatcher(peer, { queue })
work.serve('double', (number) => 2 * number, { durable: true })
console.log(await work.outcome(await work.enqueue('double', 21)), (await work.queues()).length)
await work.stop()
await queue.close()
await peer.stop()`

t.test('the previous release can run jobs on a file queue without damaging its key-value data', async (t) => {
  const url = `file://${await folder(t)}`
  await using queue = await openQueue(url)
  const values = requireCapability(queue.engine, 'values', 'the test')
  const bytes = Buffer.from('state')
  const revision = (await values.replace('g', 'k', 0, bytes)) as number
  const top = pathToFileURL(join(await releasedPackage(), 'dist/lib')).href
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program, top, url])
  t.equal(stdout, '42 0\n')
  t.same(await values.all('g'), new Map([['k', { revision, bytes }]]))
  t.ok(((await values.replace('g', 'k', revision, bytes)) as number) > revision)
})
