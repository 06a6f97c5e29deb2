import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { AppRunner, type RunnerState } from '../../../lib/apps/process/runner.js'
import { findApp } from '../../../lib/apps/bundle/spec.js'
import { isAlive } from '../../cli/fixtures/demo.js'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { clock as realClock } from '../fixtures/clock.js'
import { long } from '../../fixtures/long.js'
import { isWindows } from '../../fixtures/platform.js'

const folder = join(import.meta.dirname, '../fixtures/apps/zoo')

interface Zoo {
  readonly runner: AppRunner
  readonly states: [RunnerState, string | undefined][]
  readonly news: unknown[]
  readonly printed: string[]
}

async function zoo(t: Test, worker: string, config: object = {}, variables: string[] = [], app = folder): Promise<Zoo> {
  const spec = await findApp(`zoo/${worker}`, app)
  const states: Zoo['states'] = []
  const news: unknown[] = []
  const printed: string[] = []
  const options = { variables, clock: realClock }
  const runner = new AppRunner({ ...spec, config: { ...spec.config, ...config } }, options, {
    onStateChange: (state, why) => void states.push([state, why]),
    onEvent: (value) => void news.push(value),
    onOutput: (line) => void printed.push(line),
    onWarning: () => undefined,
  })
  t.teardown(() => runner.stop())
  return { runner, states, news, printed }
}

const task = (more: object = {}) => ({
  streams: false,
  signal: new AbortController().signal,
  emit: async () => undefined,
  ...more,
})

t.test('matches 100 concurrent responses to their tasks', async (t) => {
  const { runner } = await zoo(t, 'echo')
  await runner.start()
  const answers = await Promise.all(
    Array.from({ length: 100 }, async (_, n) => {
      return runner.run({ n, ms: Math.floor(Math.random() * 50) }, task())
    }),
  )
  t.strictSame(
    answers.map((answer) => (answer as { n: number }).n),
    Array.from({ length: 100 }, (_, n) => n),
  )
})

t.test('sends and receives large messages', async (t) => {
  const { runner } = await zoo(t, 'echo')
  await runner.start()
  const text = 'x'.repeat(8 << 20)
  const answer = (await runner.run({ text }, task())) as { text: string }
  t.equal(answer.text.length, text.length)
})

t.test('streams chunks in order until end() is called, the stream goes idle or the caller aborts', async (t) => {
  const { runner, news } = await zoo(t, 'stream', { idleMS: 100 })
  await runner.start()
  // Uses fake timers, because on a busy machine the app could stall for longer than `idleMS`.
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldClearNativeTimers: true })
  t.teardown(() => clock.restore())
  for (const silent of [false, true]) {
    const chunks: unknown[] = []
    const emit = async (chunk: unknown) => void chunks.push(chunk)
    const result = runner.run({ to: 5, silent }, task({ streams: true, emit }))
    await until(() => chunks.length === 5)
    if (silent) clock.tick(100)
    t.equal(await result, silent ? undefined : 'done')
    t.strictSame(chunks, [1, 2, 3, 4, 5])
  }
  const gone = new AbortController()
  const emit = async (chunk: unknown) => void (chunk === 3 && gone.abort())
  await t.rejects(runner.run({ to: 1e9 }, task({ streams: true, emit, signal: gone.signal })), { code: 'ERR_ABORTED' })
  const slow = async (): Promise<void> => {
    throw new Error('too slow')
  }
  await t.rejects(runner.run({ to: 1e9 }, task({ streams: true, emit: slow })), /too slow/)
  t.equal(await runner.run({ to: 1 }, task()), 1, 'a caller that expects one response gets the first')
  t.strictSame(news, [{ hello: 'of my own accord' }])
})

t.test('cancelling a task rejects it and aborts its signal in the app', async (t) => {
  const { runner, printed } = await zoo(t, 'echo')
  await runner.start()
  const gone = new AbortController()
  const answer = runner.run({ abort: 'it' }, task({ signal: gone.signal }))
  await runner.run({}, task()) // Ensures the first task has started.
  gone.abort()
  await t.rejects(answer, { code: 'ERR_ABORTED', name: 'AbortError' })
  await until(() => printed.includes('aborted it'))
  const late = new AbortController()
  late.abort()
  await t.rejects(runner.run({ never: true }, task({ signal: late.signal })), { code: 'ERR_ABORTED' })
})

for (const how of ['crash', 'reject'] as const) {
  t.test(`if a task makes the app ${how}, it fails with that error and the app restarts`, async (t) => {
    const { runner, states } = await zoo(t, 'echo')
    await runner.start()
    const other = runner.run({ never: true }, task())
    const bad = runner.run({ [how]: 'this' }, task())
    await t.rejects(bad, { name: how === 'crash' ? 'RangeError' : 'TypeError', message: 'cannot do this' })
    await t.rejects(other, { code: 'ERR_PEER_LOST', message: /of zoo\/echo exited.*exit code 1.*cannot do this/s })
    t.match(await runner.run({ n: 1 }, task()), { n: 1 }, 'a task that comes meanwhile waits')
    t.strictSame(
      states.map(([state]) => state),
      ['starting', 'running', 'waiting', 'starting', 'running'],
    )
    await until(() => true)
  })
}

t.test('fails running tasks when the app exits or is killed', async (t) => {
  const { runner } = await zoo(t, 'echo')
  await runner.start()
  await t.rejects(runner.run({ exit: 3 }, task()), { code: 'ERR_PEER_LOST', message: /exit code 3/ })
  await runner.run({}, task())
  const never = runner.run({ never: true }, task())
  await runner.run({}, task())
  process.kill(runner.pid as number, 'SIGKILL')
  await t.rejects(never, { code: 'ERR_PEER_LOST', message: isWindows ? /exit code 1/ : /signal SIGKILL/ })
})

t.test("start() rejects with the app's error if the app fails to start", async (t) => {
  const { runner, states } = await zoo(t, 'broken')
  await t.rejects(runner.start(), { code: 'ERR_DRAINING', message: /exit code 1: SyntaxError: does not even start/ })
  t.match(states.at(-1), ['failed', /does not even start/])
  await t.rejects(runner.run({}, task()), { code: 'ERR_DRAINING' })
})

t.test("an app that hasn't finished loading isn't treated as started, even after a minute", async (t) => {
  const { runner } = await zoo(t, 'broken')
  const clock = useFakeTimers({ toFake: ['setTimeout'] })
  const started = t.rejects(runner.start(), { code: 'ERR_DRAINING', message: /does not even start/ })
  clock.tick(60_000)
  clock.restore()
  t.equal(runner.state, 'starting')
  await started
})

t.test('start() rejects if an ES module throws late during loading', async (t) => {
  const { runner, states } = await zoo(t, 'late')
  await t.rejects(runner.start(), { code: 'ERR_DRAINING', message: /fails late/ })
  t.strictSame(
    states.map(([state]) => state),
    ['starting', 'failed'],
  )
})

t.test('starts an app that neither listens for nor sends messages', async (t) => {
  const { runner } = await zoo(t, 'quiet')
  await runner.start()
  t.equal(runner.state, 'running')
})

t.test('stopping an app terminates its child processes', async (t) => {
  const { runner, states } = await zoo(t, 'parent')
  await runner.start()
  const { pid, child } = (await runner.run({}, task())) as { pid: number; child: number }
  t.ok(isAlive(pid) && isAlive(child))
  const never = t.rejects(runner.run({}, task({ streams: true })), { code: 'ERR_PEER_LOST' })
  await Promise.all([runner.stop(), runner.stop()])
  t.notOk(isAlive(pid))
  await t.resolves(
    until(() => !isAlive(child)),
    'the grandchild is gone',
  )
  await never
  t.match(states.at(-1), ['stopped'])
})

t.test("sending SIGTERM or SIGINT to the app doesn't interrupt its tasks", { skip: isWindows }, async (t) => {
  for (const signal of ['SIGTERM', 'SIGINT'] as const) {
    const { runner } = await zoo(t, 'echo')
    await runner.start()
    const { pid } = (await runner.run({}, task())) as { pid: number }
    const answer = runner.run({ ms: 100 }, task())
    process.kill(pid, signal)
    t.match(await answer, { pid }, signal)
    await runner.stop()
    t.notOk(isAlive(pid))
  }
})

t.test("a task that can't be serialized fails without affecting the app", async (t) => {
  const { runner } = await zoo(t, 'echo')
  await runner.start()
  const { pid } = (await runner.run({}, task())) as { pid: number }
  await t.rejects(runner.run({ n: 1n }, task()), { code: 'ERR_VALUE', message: /must fit in a json message/ })
  t.match(await runner.run({}, task()), { pid })
})

t.test('an app receives only allowed environment variables', async (t) => {
  process.env['SECRET_OF_TEST'] = 'a'
  process.env['SHOWN_OF_TEST'] = 'b'
  const { runner } = await zoo(t, 'echo', {}, ['SHOWN_OF_TEST'])
  await runner.start()
  const env = (await runner.run({ env: true }, task())) as NodeJS.ProcessEnv
  t.equal(env['SECRET_OF_TEST'], undefined)
  t.equal(env['SHOWN_OF_TEST'], 'b')
  t.equal(env['PATH'], process.env['PATH'])
})

for (const concurrency of [1, 32]) {
  t.test(`with concurrency ${concurrency}, a task fails if the app responds outside its async context`, async (t) => {
    const { runner, news } = await zoo(t, 'lost', { concurrency })
    await runner.start()
    await t.rejects(runner.run('a', task()), { code: 'ERR_VALUE', message: /forTask\(\)/ })
    await until(() => news.length > 0)
    t.strictSame(news, [{ task: 'a' }])
  })
}

t.test('a process forked by an app exchanges messages only with the app', async (t) => {
  const { runner } = await zoo(t, 'forks', { concurrency: 1 })
  await runner.start()
  t.match(await runner.run(7, task()), { n: 7, square: 49, args: [/^--max-old-space-size/] })
})

long('restarts an app that hangs on a cancelled task, without reporting a crash', async (t) => {
  const { runner, states, printed } = await zoo(t, 'odd')
  await runner.start()
  const { pid } = (await runner.run({}, task())) as { pid: number }
  const gone = new AbortController()
  const stuck = runner.run({ blocks: true }, task({ signal: gone.signal }))
  await until(() => printed.includes('blocks'))
  gone.abort()
  await t.rejects(stuck, { code: 'ERR_ABORTED' })
  const impatient = new AbortController()
  const waits = runner.run({}, task({ signal: impatient.signal }))
  impatient.abort()
  await t.rejects(waits, { code: 'ERR_ABORTED' }, 'a task that waits for it can be cancelled, too')
  const next = (await runner.run({}, task())) as { pid: number }
  t.not(next.pid, pid)
  t.notOk(isAlive(pid))
  t.strictSame(
    states.map(([state]) => state),
    ['starting', 'running', 'starting', 'running'],
  )
})

t.test('drops a late response to a cancelled task', async (t) => {
  const { runner, news, printed } = await zoo(t, 'slow')
  await runner.start()
  for (const ms of [50, 600_000]) {
    const gone = new AbortController()
    const late = runner.run({ n: 1, ms }, task({ signal: gone.signal }))
    await until(() => printed.includes(`starts ${ms}`))
    gone.abort()
    await t.rejects(late, { code: 'ERR_ABORTED' })
    t.strictSame(await runner.run({ n: 2 }, task()), { n: 2 })
  }
  t.strictSame(news, [])
})

t.test('restarts an app whose off-heap memory exceeds the limit', { skip: process.platform !== 'linux' }, async (t) => {
  const { runner, states } = await zoo(t, 'odd', { memoryMB: 16 })
  await runner.start()
  await t.rejects(runner.run({ hoards: true }, task()), { code: 'ERR_PEER_LOST', message: /at most 96 MiB.*got/ })
  await until(() => states.at(-1)?.[0] === 'running')
  t.match(await runner.run({}, task()), { pid: /\d+/ }, 'and comes back')
})

t.test("forwards a 64 KiB output line, and doesn't treat a trailing EADDRINUSE as a port conflict", async (t) => {
  const line = ' EADDRINUSE'.padStart(65_536, 'x')
  const app = await tempFolder(t)
  await writeFile(join(app, 'logs.mjs'), `console.log('${line}'); console.error('${line}'); setInterval(() => {}, 1e6)`)
  const { runner, printed } = await zoo(t, 'logs', {}, [], app)
  await runner.start()
  await until(() => printed.length >= 2)
  t.strictSame(printed, [line, line])
  t.notOk(runner.isResourceInUse)
})

long('truncates a 64 MiB output line, and forwards a burst of 300 events', async (t) => {
  const { runner, printed, news } = await zoo(t, 'odd')
  await runner.start()
  await runner.run({ prints: 64 }, task())
  await runner.run({ chats: 300 }, task())
  await until(() => news.length >= 300)
  // Runs one more task, whose response shows that all earlier messages were delivered. Otherwise the app could be
  // stopped while it is still sending, and would print an error.
  await runner.run({}, task())
  await runner.stop()
  await until(() => printed.length > 0)
  t.equal(printed.length, 1)
  t.equal(printed[0], `${'x'.repeat(65_536)}… [truncated at 64 KiB]`)
  t.equal(news.length, 300)
})

long('restarts an app that hangs for 30 s on a cancelled task, even if it has another task', async (t) => {
  const { runner, printed } = await zoo(t, 'odd')
  await runner.start()
  const gone = new AbortController()
  const stuck = t.rejects(runner.run({ blocks: true }, task({ signal: gone.signal })), { code: 'ERR_ABORTED' })
  const other = t.rejects(runner.run({}, task()), { code: 'ERR_PEER_LOST', wasOnlyTask: false })
  await until(() => printed.includes('blocks'))
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldClearNativeTimers: true })
  gone.abort()
  clock.tick(30_000)
  clock.restore()
  await Promise.all([stuck, other])
  t.match(await runner.run({}, task()), { pid: /\d+/ })
})
