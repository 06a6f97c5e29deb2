import { cpSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { anyQueueName } from '../../../lib/queue/file-url.js'
import { openPersistentQueue } from '../../../lib/queue/queue.js'
import { openQueue } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { commitOf, releasedPackage } from '../../fixtures/release.js'
import { Script } from '../../fixtures/script.js'

for (const [first, second, stored] of [
  ['acme', 'globex', 'acme'],
  [undefined, 'staging', 'telepathine'],
  ['staging', undefined, 'staging'],
] as const) {
  t.test(`a directory with the name ${first} rejects the name ${second}, and so do its copies`, async (t) => {
    const [dir, backup, copy] = ['queue', 'backup', 'copy'].map((name) => join(t.testdirName, name))
    t.testdir()
    const error = { code: 'ERR_OPTION', message: `name must be "${stored}"` }
    const queue = await openQueue(`file:${dir}`, { name: first })
    await t.rejects(openQueue(`file:${dir}`, { name: second }), error)
    await queue.store('s').set('key', 'value')
    await queue.backup(backup!)
    await queue.close()
    cpSync(dir!, copy!, { recursive: true })
    for (const path of [dir, backup, copy]) {
      await t.rejects(openQueue(`file:${path}`, { name: second }), error)
      await using again = await openQueue(`file:${path}`, { name: stored })
      t.equal(await again.store('s').get('key'), 'value')
    }
  })
}

t.test('of several concurrent first opens, those with one name succeed', async (t) => {
  const url = `file:${t.testdir()}`
  const names = ['a', 'b', 'c', 'a', 'b', 'c']
  const queues = await Promise.all(names.map((name) => openQueue(url, { name }).catch(() => undefined)))
  for (const queue of queues) await queue?.close()
  t.match(names.filter((_, at) => queues[at]).join(), /^(\w),\1$/)
})

t.test('opening a directory to copy it neither checks its name nor gives it one', async (t) => {
  const url = `file:${t.testdir()}`
  const openToCopy = async () => (await openPersistentQueue(url, { name: anyQueueName, keepMs: 1_000 })).close()
  await openToCopy()
  await (await openQueue(url, { name: 'app' })).close()
  await t.resolves(openToCopy())
})

long('a directory from 1.9.0 gets a name, and that release can still use it', async (t) => {
  const url = `file:${t.testdir()}`
  const entry = join(await releasedPackage(commitOf('1.9.0')), 'dist/lib/work/index.js')
  const countWithRelease = () => new Script(t, 'test/queue/fixtures/count-once.ts', [entry, url]).ended
  t.equal(await countWithRelease(), 0)
  await using queue = await openQueue(url, { name: 'app' })
  t.equal(await countWithRelease(), 0)
  t.equal(await queue.store('s').get('count'), 2)
  await t.rejects(openQueue(url), { code: 'ERR_OPTION' })
})
