import { mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher, openQueue, type Queue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Script } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

async function backup(t: Test, ...args: string[]) {
  const script = new Script(t, 'lib/cli/main.ts', ['backup', ...args])
  return { code: await script.ended, stdout: script.stdout, stderr: script.stderr }
}

async function working(t: Test, queue: Queue): Promise<Dispatcher> {
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop({ grace: 0 })
    await queue.close()
    await peer.stop()
  })
  return work
}

t.test('a backup of a busy queue contains every job that was enqueued before the backup started', async (t) => {
  const folder = join(t.testdir(), 'queue')
  const work = await working(t, await openQueue(`file:${folder}`))
  work.serve('held', () => new Promise(() => undefined), { durable: true })
  work.serve('done', (input) => input, { durable: true })
  const held = await work.enqueue('held', 'again')
  const stored: string[] = []
  const enough = new AbortController()
  const storing = (async () => {
    while (!enough.signal.aborted) {
      stored.push(await work.enqueue('done', stored.length), await work.enqueue('waiting', stored.length))
    }
  })()
  await until(() => stored.length > 100)
  for (const name of ['one', 'two', 'three']) {
    const before = [...stored]
    const copy = join(t.testdirName, name)
    t.match(await backup(t, folder, copy), { code: 0, stdout: '', stderr: '' })
    const there = await working(t, await openQueue(`file:${copy}`))
    there.serve('waiting', (input) => input, { durable: true })
    there.serve('done', (input) => input, { durable: true })
    there.serve('held', (input) => input, { durable: true })
    const outcomes = await Promise.all(before.map((token) => there.outcome(token, { timeout: 60_000 })))
    t.strictSame(
      outcomes,
      before.map((_, at) => at - (at % 2)),
      `${before.length} jobs`,
    )
    t.equal(await there.outcome(held, { timeout: 10_000 }), 'again', 'the job that was running starts again')
  }
  enough.abort()
  await storing
  t.strictSame(readdirSync(t.testdirName).toSorted(), ['one', 'queue', 'three', 'two'])
})

t.test('backs up a queue that has a name, and the copy keeps it', async (t) => {
  const [folder, copy] = [join(t.testdir(), 'queue'), join(t.testdirName, 'copy')]
  await (await openQueue(`file:${folder}`, { name: 'app' })).close()
  t.match(await backup(t, folder, copy), { code: 0 })
  await t.rejects(openQueue(`file:${copy}`), { code: 'ERR_OPTION', message: 'must be "app"' })
})

t.test('never overwrites files, and does not create a queue if the source is missing', async (t) => {
  const folder = t.testdir()
  const [queue, full] = [join(folder, 'queue'), join(folder, 'full')]
  await (await openQueue(`file:${queue}`)).close()
  mkdirSync(full)
  writeFileSync(join(full, 'mine'), '')
  const refused = /^telepathine: backup directory must be new or empty[^\n]*mine\n$/
  t.match(await backup(t, queue, full), { code: 1, stderr: refused })
  const nowhere = join(folder, 'nowhere')
  const unknown = /^telepathine: queue must be a queue directory[^\n]*\n$/
  t.match(await backup(t, nowhere, join(folder, 'copy')), { code: 1, stderr: unknown })
  t.strictSame(readdirSync(folder).toSorted(), ['full', 'queue'])
})
