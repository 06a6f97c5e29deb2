/** Sends real signals to programs that have their own signal handlers as well as `stopOnSignals`. */
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { clean, outcomeOf, run, start } from './fixtures/signaled-program.js'

t.jobs = 2
t.setTimeout(fileTimeoutMs)

/** The queue closes last, so a handler that awaits `closed` outlasts the library's own shutdown. */
const setup = `
  const peer = await create({ grace: 60_000 }).start().ready()
  new Dispatcher(peer, { queue })
  const closed = new Promise((resolve) => (queue.close = async () => resolve()))
  const save = (name) => closed.then(() => sleep(50)).then(() => log(name))
  /** Handles a signal as Nest does. */
  const addRepeater = (hook) => process.on('SIGTERM', async function handler() {
    if (handler.hasRun) return
    handler.hasRun = true
    await hook()
    process.off('SIGTERM', handler)
    kill()
  })
`

t.test('the exit waits for a handler, even one that was added before the peer', async (t) => {
  const early = `signaled().then(() => save('saved')); ${setup} kill()`
  t.strictSame(await run(t, early), clean('after saved 0'))
  const late = `${setup}
    process.on('SIGTERM', () => save('saved').then(() => clearInterval(leak)))
    kill()
    await never()`
  t.strictSame(await run(t, late), clean('after saved 0'))
})

t.test('the process exits despite an active timer once every handler has repeated the signal', async (t) => {
  const named = "import { kill as send, pid } from 'node:process'; process.once('SIGTERM', () => send(pid));"
  const slow = "addRepeater(() => save('first').then(() => save('second')));"
  t.strictSame(await run(t, `${setup} ${named} kill()`), clean('after 0'))
  t.strictSame(await run(t, `${setup} ${named} ${slow} kill()`), clean('after first second 0'))
})

t.test("a repeated signal doesn't end the grace period", async (t) => {
  const code = `${setup}
    const hook = stopping(peer).then(() => sleep(1_100)) // An earlier signal would be ignored as a duplicate.
    await runJob(peer, finishes(200, hook))
    addRepeater(() => hook)
    kill()`
  t.strictSame(await run(t, code), clean('done after 0'))
})

t.test('a handler can forward its signal to the handlers of the other one', async (t) => {
  const code = `${setup} process.once('SIGINT', () => kill()); signaled().then(() => save('saved')); kill('SIGINT')`
  t.strictSame(await run(t, code), clean('after saved 0'))
})

t.test("the copy of a signal that npm forwards doesn't cut off a handler", async (t) => {
  const script = await start(
    t,
    `${setup}
    const { execFileSync } = await import('node:child_process')
    signaled().then(() => (execFileSync('sh', ['-c', 'kill ' + process.pid]), save('saved')))
    kill()`,
  )
  t.strictSame(await outcomeOf(script), clean('after saved 0'))
})

t.test('a second signal ends both the grace period and the wait for a handler', async (t) => {
  const code = `${setup} await runJob(peer, never); process.once('SIGTERM', () => log('signal')); kill()`
  const script = await start(t, code)
  await script.prints((lines) => lines.includes('signal'))
  await sleep(1_100) // An earlier signal would be ignored as a duplicate.
  script.child.kill('SIGTERM')
  const { result, stderr } = await outcomeOf(script)
  t.equal(result, 'signal after 0')
  t.notMatch(stderr, /time limit/)
})

t.test('at the longest time limit of any peer, the process exits with a warning', async (t) => {
  const code = `
    create({ grace: 0, timeoutMS: 1, afterStop: undefined })
    create({ drainMS: 200, grace: 200, timeoutMS: 200 })
    const signaledAt = performance.now()
    process.on('SIGTERM', () => {}).on('exit', () => log(performance.now() - signaledAt >= 600))
    kill()`
  t.match(await run(t, code), { result: /^after true 0$/, stderr: /ERR_TIMEOUT.*time limit.*signal handlers/ })
})

t.test("signal-exit isn't a handler, and its callbacks run", async (t) => {
  const load = `const { onExit } = await import('${import.meta.resolve('signal-exit')}');`
  t.strictSame(await run(t, `${load} onExit(() => log('exit')); ${setup} kill()`), clean('after exit 0'))
})

t.test("a handler's stop() waits for the shutdown that the signal has started", async (t) => {
  for (const delay of ['', 'await sleep(10);']) {
    const code = `
      const peer = create({ drainMS: 300, afterStop: undefined })
      await runJob(peer, finishes(0, stopping(peer)))
      queue.close = never
      process.on('SIGTERM', async () => {
        const drained = sleep(250).then(() => log('draining'))
        ${delay} await peer.stop()
        process.exit(3)
      })
      kill()`
    t.strictSame(await run(t, code), clean('draining done 3'))
  }
})

t.test("a handler's call that comes too late sets the exit code, but a timer's doesn't", async (t) => {
  const write = "closed.then(() => peer.set('key', 1))"
  t.match(await run(t, `${setup} process.on('SIGTERM', () => (clearInterval(leak), ${write})); kill()`), {
    result: /^after 1$/,
    stderr: /ERR_STOPPED/,
  })
  const loop = 'sleep(60_000, 0, { signal: peer.stopping })'
  t.strictSame(await run(t, `${setup} signaled(); ${write}; ${loop}; kill()`), clean('after 0'))
})
