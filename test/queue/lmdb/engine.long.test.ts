import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { createConnection } from 'node:net'
import { tmpdir } from 'node:os'
import { extname, join } from 'node:path'
import { text } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import * as lmdb from 'lmdb'
import t, { type Test } from 'tap'
import type { EmbeddedEngine } from '../../../lib/queue/embedded/engine.js'
import type { Delivery } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/lmdb/engine.js'
import { openQueue } from '../../../lib/work/index.js'
import { childEnv, loaderFlags } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { contract } from '../fixtures/contract.js'
import { controlContract } from '../fixtures/control-contract.js'
import { dedupeContract } from '../fixtures/dedupe-contract.js'
import { fillMeta } from '../fixtures/full-meta.js'
import { groupContract, type GroupedQueue } from '../fixtures/group-contract.js'
import { embeddedIndexFaults } from '../fixtures/group-index.js'
import type { TestQueue } from '../fixtures/workshop.js'

async function newQueue(keep = 3_600_000): Promise<TestQueue> {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  return {
    open: () => openQueue(`file://${folder}`, { keep }),
    remove: () => rm(folder, { recursive: true, force: true }),
  }
}

t.test('a file queue passes the contract tests for durable jobs', (t) =>
  contract(t, newQueue, { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }),
)

t.test('a file queue passes the contract tests for deduplication', async (t) => dedupeContract(t, await newQueue()))
t.test('a file queue passes the contract tests for cancellation, pausing, rate limits and dependencies', (t) =>
  controlContract(t, () => newQueue(1_000)),
)

t.test('a file queue passes the contract tests for groups', (t) => groupContract(t, groupedQueue))

async function groupedQueue(t: Test): Promise<GroupedQueue> {
  const folder = await folderOf(t)
  const openEngine = async (): Promise<EmbeddedEngine> => {
    const engine = await open(folder, { name: 'telepathine', keepMs: 3_600_000 })
    t.teardown(() => engine.close())
    return engine as EmbeddedEngine
  }
  const observer = await openEngine()
  const table = lmdb.open({ path: folder, noSubdir: false, overlappingSync: false })
  t.teardown(() => table.close())
  return {
    open: async () => {
      const engine = await openEngine()
      const consume = t.capture(engine, 'consume', engine.consume)
      // The engine stops claiming jobs, and another one is told that its process has died.
      const crash = async (): Promise<void> => {
        for (const call of consume()) await (await Reflect.get(call, 'returned')).stop()
        const { process, isGone } = engine.values.liveness
        observer.onProcessDied(process)
        await until(() => isGone(process))
      }
      return { engine, crash }
    },
    indexFaults: async () => (table.resetReadTxn(), embeddedIndexFaults(table)),
  }
}

async function folderOf(t: Test): Promise<string> {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  t.teardown(() => rm(folder, { recursive: true, force: true }))
  return folder
}

/** Spawns a script from the `fixtures` directory. */
function run(name: string, ...args: readonly string[]) {
  const script = fileURLToPath(new URL(`../fixtures/${name}${extname(import.meta.url)}`, import.meta.url))
  return spawn(process.execPath, [...loaderFlags, script, ...args], {
    env: childEnv(),
    stdio: ['ignore', 'pipe', 'ignore'],
  })
}

const job = (token: string) => {
  return { token, service: 's', bytes: new Uint8Array(10), delayMs: 0, priority: 0, isKeyed: false }
}

t.test('a consumer never exceeds its concurrency limit while jobs are finished and requeued', async (t) => {
  const { engine } = await openQueue(`file://${await folderOf(t)}`)
  const [count, concurrency] = [400, 7]
  const done = new Set<string>()
  let most = 0
  const settle = async (delivery: Delivery): Promise<void> => {
    const [running = 0] = (await engine.depths()).map((depth) => depth.running)
    most = Math.max(most, running)
    // Finish and requeue some jobs concurrently, as happens when a service is withdrawn just as its handler returns.
    const again = delivery.attempt === 1 && delivery.token.endsWith('3')
    await Promise.all([
      again ? engine.requeue(delivery, 0, 'counted') : engine.finish(delivery, new Uint8Array(1)),
      delivery.token.endsWith('5') && engine.requeue(delivery, 0, 'counted'),
    ])
    if (!again) done.add(delivery.token)
  }
  const consumer = await engine.consume('s', concurrency, (delivery) => void settle(delivery))
  await Promise.all(Array.from({ length: count }, (_, i) => engine.add(job(`job-${i}`))))
  await until(() => done.size === count)
  t.equal(most, concurrency)
  t.strictSame(
    (await engine.depths()).map(({ waiting, running }) => [waiting, running]),
    [],
  )
  await consumer.stop()
  await engine.close()
})

t.test('finishing a job frees its slot even while another job is being fetched', async (t) => {
  const { engine } = await openQueue(`file://${await folderOf(t)}`)
  for (let i = 1; i <= 5; i++) await engine.add(job(`job-${i}`))
  const held: Delivery[] = []
  const consumer = await engine.consume('s', 2, (delivery) => held.push(delivery))
  await until(() => held.length === 2)
  const [one, two] = held as [Delivery, Delivery]
  const first = engine.finish(one, new Uint8Array(1))
  // Wait until the transaction that takes the third job has started.
  for (let i = 0; i < 2; i++) await new Promise((resolve) => setImmediate(resolve))
  await Promise.all([first, engine.finish(two, new Uint8Array(1))])
  await until(() => held.length === 4)
  await consumer.stop()
  await engine.close()
})

t.test('a job that is finished inside the delivery callback frees its slot only once', async (t) => {
  const { engine } = await openQueue(`file://${await folderOf(t)}`)
  for (let i = 0; i < 40; i++) await engine.add(job(`job-${i}`))
  let most = 0
  let done = 0
  const consumer = await engine.consume('s', 3, (delivery) => {
    void engine.finish(delivery, new Uint8Array(1)).then(async () => {
      const [running = 0] = (await engine.depths()).map((depth) => depth.running)
      most = Math.max(most, running)
      done++
    })
  })
  await until(() => done === 40)
  t.ok(most <= 3, `${most} were held`)
  await consumer.stop()
  await engine.close()
})

t.test("watch() reports a job's outcome even if the worker is killed before sending a notification", async (t) => {
  const folder = await folderOf(t)
  await using queue = await openQueue(`file://${folder}`)
  const { engine } = queue
  await engine.add(job('job'))
  const outcomes: Uint8Array[] = []
  await engine.watch('job', () => void engine.outcome('job').then((found) => found && outcomes.push(found)))
  const worker = run('unheard', folder)
  await once(worker, 'exit')
  await until(() => outcomes.length > 0)
  t.strictSame([...(outcomes[0] as Uint8Array)], [7])
})

t.test('writes wait while another process is opening the queue directory', async (t) => {
  const folder = await folderOf(t)
  const { engine } = await openQueue(`file://${folder}`)
  await using other = await openQueue(`file://${await folderOf(t)}`)
  const name = (await readdir(folder)).find((each) => each.endsWith('.sock')) as string
  const opener = createConnection(join(folder, name))
  opener.write('open anybody_here\n')
  let heard = ''
  opener.on('data', (text) => (heard += String(text)))
  await until(() => heard === 'wait\ngo\n')
  let isAdded = false
  const added = engine.add(job('a')).then(() => (isAdded = true))
  for (let i = 0; i < 10; i++) await other.engine.add(job(`other-${i}`))
  t.equal(isAdded, false, 'ten jobs were added to another queue meanwhile')
  opener.destroy()
  await added
  await engine.close()
})

t.test('a process can open the same queue twice, even with spaces or a very long path', async (t) => {
  const folder = join(await folderOf(t), 'with a blank', 'and a path that is too long for a socket'.repeat(4))
  const url = `file://${folder}`
  const [one, two] = await Promise.all([openQueue(url), openQueue(url)])
  await Promise.all([one.engine.add(job('a')), two.engine.add(job('b'))])
  await one.close()
  await two.engine.add(job('c'))
  await two.close()
  await using again = await openQueue(url)
  t.strictSame(
    (await again.engine.depths()).map(({ waiting }) => waiting),
    [3],
  )
  const sockets = (await readdir(folder)).filter((name) => name.endsWith('.sock'))
  t.equal(sockets.length, 1, 'closed queues remove their sockets')
})

t.test('rejects invalid file URLs, and accepts a directory name with an escaped %', async (t) => {
  for (const url of ['file:./50%off', 'file:', 'file:////host/share', 'file:./a%00b']) {
    await t.rejects(openQueue(url), { code: 'ERR_OPTION', message: /url must be file:.*%25 for a %, got / }, url)
  }
  const folder = await folderOf(t)
  await (await openQueue(`file://${folder}/50%25off`)).close()
  t.strictSame(await readdir(folder), ['50%off'])
})

t.test('add() drops jobs with a duplicate idempotency key, and discard() returns the original job', async (t) => {
  const { engine } = await openQueue(`file://${await folderOf(t)}`)
  const keyed = { ...job('a'), isKeyed: true }
  t.strictSame([await engine.add(keyed), await engine.add(keyed)], ['stored', 'dropped'])
  let isBuried = false
  await engine.consume('s', 1, (delivery) => {
    void engine.bury(delivery, Uint8Array.of(1)).then(() => (isBuried = true))
  })
  await until(() => isBuried)
  t.equal(await engine.add(keyed), 'dropped')
  const discarded = await engine.discard('a', Uint8Array.of(2))
  t.strictSame(discarded.kind === 'discarded' && Buffer.from(discarded.bytes ?? []), Buffer.from(keyed.bytes))
  t.strictSame(await engine.discard('a', Uint8Array.of(2)), { kind: 'missing' })
  t.equal(await engine.add(keyed), 'dropped', 'its outcome is stored')
  await engine.close()
})

t.test('an idempotency key is reusable once its outcome expires, even if the queue has been idle', async (t) => {
  const engine = await open(await folderOf(t), { name: 'q', keepMs: 1 })
  const keyed = { ...job('nightly'), isKeyed: true }
  let done = 0
  await engine.consume('s', 1, (delivery) => void engine.finish(delivery, Uint8Array.of(1)).then(() => done++))
  for (let night = 1; night <= 6; night++) {
    t.equal(await engine.add(keyed), 'stored', `night ${night}`)
    await until(() => done === night)
    const doneAt = Date.now()
    await until(() => Date.now() > doneAt + 1)
  }
  await engine.close()
})

t.test("rejects a queue in a later release's format, and leaves it unchanged", async (t) => {
  const folder = await folderOf(t)
  const url = `file://${folder}`
  const write = async (key: string[], value: unknown): Promise<void> => {
    const database = lmdb.open<unknown, string[]>({ path: folder, noSubdir: false, encoding: 'msgpack' })
    await database.put(key, value)
    await database.close()
  }
  await (await openQueue(url)).close()
  await write(['format'], 2)
  await write(['release'], '1.4.0')
  const before = await readFile(join(folder, 'data.mdb'))
  await t.rejects(openQueue(url), {
    code: 'ERR_QUEUE',
    message: `the queue in ${folder} cannot be opened: it must have format 1, got 2: use telepathine 1.4.0 or later`,
  })
  t.ok(before.equals(await readFile(join(folder, 'data.mdb'))))
  t.strictSame((await readdir(folder)).toSorted(), ['data.mdb', 'lock.mdb'])
  await write(['format'], 1)
  await (await openQueue(url)).close()
})

t.test("supports more concurrent readers than LMDB's default limit of 126", async (t) => {
  const folder = await folderOf(t)
  await using _ = await openQueue(`file://${folder}`)
  const child = run('readers', folder, '150')
  t.equal(await text(child.stdout), '150\n')
})

t.test(
  'on a full disk, rejects new jobs and keeps the stored ones',
  {
    skip: spawnSync('prlimit', ['--version']).status !== 0 && 'LEFT OUT: prlimit is not installed',
  },
  async (t) => {
    const folder = await folderOf(t)
    const child = run('filler', `file://${folder}`)
    const [said, [code]] = await Promise.all([text(child.stdout), once(child, 'exit')])
    t.equal(code, 0)
    const lines = said.trim().split('\n')
    t.equal(lines.pop(), 'closed')
    t.match(lines.pop(), /^ERR_QUEUE the queue cannot be written/)
    t.ok(lines.length > 1, `${lines.length} were stored`)
    const { engine } = await openQueue(`file://${folder}`)
    const taken = new Set<string>()
    await engine.consume('s', 10_000, ({ token }) => void taken.add(token))
    await engine.add(job('one-more'))
    await until(() => taken.has('one-more'))
    for (const token of lines) t.ok(taken.has(token), token)
    await engine.close()
  },
)

t.test(
  'all instances of a queue in the process recover from a fatal LMDB error',
  {
    skip: process.platform !== 'linux' && 'LEFT OUT: only Linux has /dev/full',
  },
  async (t) => {
    const folder = await folderOf(t)
    const [one, two] = [await openQueue(`file://${folder}`), await openQueue(`file://${folder}`)]
    const done: string[] = []
    await two.engine.consume('s', 10, (delivery) => {
      void two.engine.finish(delivery, Uint8Array.of(1)).then(() => done.push(delivery.token))
    })
    await one.engine.add(job('before'))
    await until(() => done.length === 1)
    fillMeta(folder)
    await t.rejects(one.engine.add(job('lost')), { code: 'ERR_QUEUE', message: /No space left on device/ })
    await one.engine.add(job('after'))
    await until(() => done.length === 2)
    t.strictSame(done, ['before', 'after'])
    t.strictSame([await two.engine.control?.has('lost'), await two.engine.control?.has('after')], [false, true])
    await Promise.all([one.close(), two.close()])
  },
)

t.test('process.exit() during a write exits cleanly, and does not block other writers', async (t) => {
  const folder = await folderOf(t)
  const { engine } = await openQueue(`file://${folder}`)
  for (const turns of ['1', '2']) {
    const child = run('exiting', `file://${folder}`, turns)
    const ended = await Promise.all([text(child.stdout), once(child, 'exit')])
    t.strictSame(ended, ['exits\n', [0, null]], `after ${turns} event loop iterations`)
    await engine.add(job(`after-${turns}`))
  }
  await engine.close()
})
