import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import {
  resetWarnings,
  throttleWindowMs,
  type Report,
  reportToAllPeers,
  warnOnce,
  warnUnhandledError,
} from '../../lib/common/warnings.js'
import { Telepathine } from '../../lib/index.js'
import { childEnv, loaderFlags } from '../fixtures/script.js'
import { long } from '../fixtures/long.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Simulation } from '../../simulation/index.js'

/** Collects the process warnings emitted while `run` executes, and until the next event loop iteration. */
async function warnings(run: () => unknown): Promise<Error[]> {
  const seen: Error[] = []
  const take = (warning: Error): void => void seen.push(warning)
  process.on('warning', take)
  await run()
  await new Promise((resolve) => setImmediate(resolve))
  process.off('warning', take)
  return seen
}

t.test('an unhandled error becomes a process warning with its stack, once per source location', async (t) => {
  const fail = (): Error => new TypeError('no customer')
  const seen = await warnings(() => {
    for (let i = 0; i < 3; i++) warnUnhandledError(fail())
    warnUnhandledError(new Error('elsewhere'))
  })
  t.strictSame(
    seen.map(({ name, message }) => [name, message]),
    [
      ['TypeError', 'no customer'],
      ['Error', 'elsewhere'],
    ],
  )
  t.match((seen[0] as { detail?: string }).detail, /at fail .*warnings\.test/)
})

t.test('an unhandled error becomes a warning even if it is huge or cannot be read', async (t) => {
  const fail = (): never => {
    throw new Error('unreadable')
  }
  const errors = [
    new Error(`not a PNG: ${'aB3x'.repeat(3e6)}`),
    Object.assign(new Error('no stack'), { stack: null }),
    Object.assign(new Error('numeric name'), { name: 7 }),
    Object.defineProperty(new Error('getter'), 'code', { get: fail }),
    new Proxy(new Error('proxy'), { get: fail }),
  ]
  t.strictSame(await captureWarnings(() => errors.forEach((error) => warnUnhandledError(error))), [
    'not a PNG: …',
    'no stack',
    'numeric name',
    'getter',
    'a value with no string representation',
  ])
})

t.test("a handler's error becomes a warning unless there is an error listener", async (t) => {
  const peer = new Telepathine(0)
  const order: { customer?: { name: string } } = {}
  const greet = (): void => void order.customer!.name.length
  const start = async (): Promise<void> => {
    await peer.start(greet).ready()
    await peer.stop()
  }
  t.match(await warnings(start), [{ name: 'TypeError', message: /undefined/ }])
  const errors: Error[] = []
  peer.on('error', (error) => errors.push(error))
  t.strictSame(await warnings(start), [])
  t.match(errors, [{ name: 'TypeError' }])
})

const lostJob: Report = {
  code: 'ERR_STOPPED',
  subject: 'mail',
  cause: 'gone',
  remedy: 'wait',
  lossKind: 'jobs',
}
const sumOf = (lines: string[]): number => lines.reduce((sum, line) => sum + Number(/(\d+)\)$/.exec(line)?.[1]), 0)

t.test('log messages about lost jobs are rate-limited, but their counts add up to the total', async (t) => {
  const lines: string[] = []
  const sim = new Simulation({ peers: 1, options: { logger: { warn: (line) => lines.push(line), info() {} } } })
  await sim.run(100)
  const { reporter, problems } = getPeerPort(sim.peers[0])
  const printed = await captureWarnings(async () => {
    for (let i = 0; i < 1_000; i++) reporter.report(lostJob)
    t.match(lines, { length: 1, 0: /: gone; wait \(ERR_STOPPED, lost jobs: 1\)$/ })
    t.match(problems.active, [{ kind: 'loss', cause: 'gone', remedy: 'wait' }])
    await sim.run(throttleWindowMs)
    t.strictSame([lines.length, sumOf(lines)], [2, 1_000])
    for (let i = 0; i < 1_000; i++) reporter.report({ ...lostJob, subject: `name ${i}`, count: 2 })
    await sim.peers[0]?.stop()
  })
  t.equal(sumOf(lines), 3_000)
  t.ok(lines.length < 110, 'many subjects share lines')
  t.equal(printed.length, lines.length)
  t.strictSame([...problems.losses.values()], [{ what: 'jobs', code: 'ERR_STOPPED', count: 3_000 }])
})

t.test('a process-wide warning reaches the logger once, even if it was issued before start()', async (t) => {
  const lines: string[] = []
  const peer = new Telepathine(0, [], { logger: { warn: (line) => lines.push(line), info() {} } })
  t.teardown(resetWarnings)
  await captureWarnings(async () => {
    warnOnce('early', 'a is ignored')
    await peer.start().ready()
    for (let i = 0; i < 3; i++) warnOnce('late', 'b is ignored')
    await peer.stop()
  })
  t.match(lines, { length: 2, 0: /: a is ignored \(ERR_OPTION\)$/, 1: /: b is ignored/ })
  t.equal(getPeerPort(peer).problems.warnings.get('ERR_OPTION'), 4)
})

long('a process warns if it exits while ready() is waiting for start()', async (t) => {
  const source = `
    import { Telepathine } from ${JSON.stringify(new URL('../../lib/index.ts', import.meta.url).href)}
    void new Telepathine(4711).ready()
    const started = new Telepathine(0)
    const ready = started.ready()
    await started.start() && await ready
    await started.stop()
    const abandoned = new Telepathine(4712)
    abandoned.ready().catch(() => {})
    await abandoned.stop()
    const cancelled = new Telepathine(0).start()
    await cancelled.stop()
    await cancelled.ready().catch(() => {})`
  const args = [...loaderFlags, '--input-type=module', '--eval', source]
  // Use a clean environment, because on Node.js 26 tap adds --no-warnings to NODE_OPTIONS.
  const { stderr } = await promisify(execFile)(process.execPath, args, { env: childEnv() })
  t.match(stderr, /ready\(\) of 127\.0\.0\.1:4711 is waiting for start\(\), which was never called/)
  t.equal(stderr.match(/is waiting for start/g)?.length, 1)
})

long('a process warns if it exits while joined(), waitFor() or a stream is waiting for start()', async (t) => {
  const source = `
    import { Telepathine } from ${JSON.stringify(new URL('../../lib/index.ts', import.meta.url).href)}
    import { Dispatcher } from ${JSON.stringify(new URL('../../lib/work/index.ts', import.meta.url).href)}
    void new Telepathine(4711).joined()
    void new Dispatcher(new Telepathine(4712)).waitFor('resize', { timeout: 60_000 })
    void new Telepathine(4713).map('m').watch().next()
    void new Telepathine(4714).listen('e').next()
    await new Dispatcher(new Telepathine(4715)).waitFor('resize', { signal: AbortSignal.abort() }).catch(() => {})
    new Telepathine(4716).watch('unread')`
  const args = [...loaderFlags, '--input-type=module', '--eval', source]
  const { stderr } = await promisify(execFile)(process.execPath, args, { env: childEnv() })
  t.strictSame(stderr.match(/\w+\(\) of \S+(?= is waiting for start)/g), [
    'joined() of 127.0.0.1:4711',
    'waitFor() of 127.0.0.1:4712',
    'listen() of 127.0.0.1:4713',
    'listen() of 127.0.0.1:4714',
  ])
})

t.test('a process warning escapes control characters in an error message', async (t) => {
  resetWarnings()
  const seen = await warnings(() => {
    reportToAllPeers({
      code: 'ERR_HANDLER',
      subject: 'mail',
      cause: 'dead',
      detail: '\u001b[2J\n',
      lossKind: 'dead_letters',
    })
    warnUnhandledError(new Error('\u001b[2J'))
  })
  t.strictSame(
    seen.map(({ message }) => message),
    ['dead: \\u001b[2J\\u000a', '\\u001b[2J'],
  )
})
