/** Sends real signals to programs that use `stopOnSignals`. */
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { scriptFile } from '../../fixtures/script.js'
import { clean, prelude, run, start } from './fixtures/signaled-program.js'

t.jobs = 2
t.setTimeout(fileTimeoutMs)

t.test('a signal finishes the work, calls afterStop, closes the queue and exits', async (t) => {
  t.strictSame(await run(t, 'await runJob(create(), finishes(100)); kill()'), clean('done after closed 0'))
  t.strictSame(await run(t, "await runJob(create(), () => {}); kill('SIGINT')"), clean('after closed 0'))
})

t.test('the durations are passed to stop(), with a default grace period of 5 s', async (t) => {
  const code = `
    class Logging extends Telepathine { stop(options) { log(JSON.stringify(options)); return super.stop(options) } }
    new Logging(0, [], { stopOnSignals: true })
    new Logging(0, [], { stopOnSignals: { drainMs: 1, grace: 2, timeoutMS: 3 } })
    kill()`
  t.strictSame(await run(t, code), clean('{"grace":5000} {"drainMS":1,"grace":2,"timeoutMS":3} 0'))
})

t.test('several peers take each step together, and a shared hook or queue is closed once', async (t) => {
  const code = `
    const afterStop = () => sleep(10).then(() => log('shared'))
    await runJob(create({ afterStop }), finishes(0), 'a')
    await runJob(create({ afterStop }), finishes(500), 'b')
    create()
    await create({ afterStop: () => log('stopped earlier') }).stop()
    kill()`
  t.strictSame(await run(t, code), clean('done done after shared closed 0'))
})

t.test('a failed step is printed once and sets the exit code, and the later steps still run', async (t) => {
  const lostPush = `
    const afterStop = () => { log('after'); throw new Error('pool is stuck') }
    const peer = await create({ grace: 0, afterStop }).start().ready()
    const work = new Dispatcher(peer, { queue })
    await new Promise((resolve) => (work.serve('push', () => (resolve(), never())), work.push('push')))
    queue.close = () => (log('closing'), Promise.reject(new Error('disk is full')))
    signaled().then(() => peer.stop())
    kill()`
  const { result, stderr } = await run(t, lostPush)
  t.equal(result, 'after closing 1')
  t.match(stderr.match(/^\w*Error\b.*/gm), [/push/, /pool is stuck/, /disk is full/])
  t.equal(stderr.match(/^\w*Error\b/gm)?.length, 3)
})

t.test("the program's own exit code is kept", async (t) => {
  for (const afterStop of ['() => {}', "() => Promise.reject(new Error('pool'))"])
    t.equal((await run(t, `process.exitCode = 7; create({ afterStop: ${afterStop} }); kill()`)).result, '7')
})

t.test('a signal during startup ends the startup code quietly', async (t) => {
  const options = "{ afterStop: () => sleep(200).then(() => log('after')) }"
  const startups = [
    'await signaled(); await sleep(10); peer.start()',
    'await signaled(); await sleep(10); create().start()',
    "await new Dispatcher(peer.start()).waitFor('nobody')",
    "await signaled(); await close(); await queue.store('settings').get('key')",
  ]
  for (const startup of startups)
    t.strictSame(
      await run(t, `const peer = create(${options}); kill(); ${startup}; log('continued')`),
      clean('after 0'),
    )
})

t.test('a signal after a failed start still runs the steps', async (t) => {
  const code = `
    const { port } = await new Telepathine(0).start().ready()
    const peer = new Telepathine(port, [], { stopOnSignals: true })
    new Dispatcher(peer, { queue })
    await peer.start().ready().catch(({ code }) => log(code))
    kill()`
  t.strictSame(await run(t, code), clean('EADDRINUSE closed 0'))
})

t.test("the library's uncaught errors, and a closed pipe, don't interrupt the shutdown", async (t) => {
  const begin = 'const peer = create(); await runJob(peer, finishes(100)); kill(); await signaled();'
  const failure = "await Promise.resolve().then(() => peer.set('', 1)).catch((error) => error)"
  for (const error of [failure, `new Error('aborted', { cause: ${failure} })`])
    t.match(await run(t, `${begin} throw ${error}`), { result: 'done after closed 1', stderr: /ERR_KEY/ })
  t.strictSame(await run(t, `${begin} process.stderr.emit('error', new Error('EPIPE'))`), clean('done after closed 0'))
})

t.test('any other uncaught error ends the shutdown, unless the program handles it', async (t) => {
  const code = "await runJob(create(), finishes(100)); kill(); await signaled(); throw new Error('a bug')"
  t.match(await run(t, code), { result: /^1$/, stderr: /Error: a bug/ })
  const listener = "process.on('uncaughtException', () => log('handled'));"
  t.strictSame(await run(t, listener + code), clean('handled done after closed 0'))
})

t.test("a signal doesn't shorten the program's own shutdown", async (t) => {
  for (const options of ['{ grace: 60_000 }', '{ drainMS: 1_000, grace: 0 }', '']) {
    const code = `const peer = create({ grace: 0 }); await runJob(peer, finishes(100)); peer.stop(${options}); kill()`
    t.strictSame(await run(t, code), clean('done after closed 0'), options)
  }
})

t.test("a loss in the program's own shutdown doesn't skip the later steps", async (t) => {
  const code = `
    const peer = await create({ afterStop: () => sleep(50).then(() => log('after')) }).start().ready()
    const work = new Dispatcher(peer, { queue })
    await new Promise((resolve) => (work.serve('push', () => (resolve(), never())), work.push('push')))
    kill()
    await peer.stop({ grace: 500 })`
  const { result, stderr } = await run(t, code)
  t.equal(result, 'after closed 1')
  t.equal(stderr.match(/^\w*Error\b/gm)?.length, 1)
})

t.test('once the program has stopped the peer, a signal kills the process as usual', async (t) => {
  const script = await start(t, 'await (await create().start().ready()).stop(); kill()')
  await script.ended
  t.equal(script.child.signalCode, 'SIGTERM')
})

t.test("the program's own listeners run before the shutdown starts", async (t) => {
  const code = `
    const peer = await create({ grace: 0 }).start().ready()
    process.on('SIGTERM', () => (clearInterval(leak), peer.set('state', 'leaving'), log('listener')))
    const stop = peer.stop.bind(peer)
    peer.stop = (options) => (log('stop'), stop(options))
    kill()`
  t.strictSame(await run(t, code), clean('listener stop after 0'))
})

t.test('signals that arrive together count once', async (t) => {
  const code = "await runJob(create(), finishes(500)); kill(); await signaled(); kill('SIGINT'); kill()"
  t.strictSame(await run(t, code), clean('done after closed 0'))
})

t.test('a second signal ends the drain and the grace period, and a third exits', async (t) => {
  const script = await start(
    t,
    `await runJob(create({ drainMS: 3_600_000, grace: Infinity, afterStop: () => (log('after'), never()) }), never)
    process.on('SIGTERM', () => log('signal'))
    kill()`,
  )
  for (const last of ['signal', 'after']) {
    t.ok(await script.prints((lines) => lines.at(-1) === last))
    await sleep(1_100) // An earlier signal would be treated as a duplicate.
    script.child.kill('SIGTERM')
  }
  t.equal(await script.ended, 1)
  t.strictSame(script.lines, ['signal', 'signal', 'after'])
})

t.test('the exit waits for a slow reader of the output', async (t) => {
  const bytes = 4 << 20
  const code = `
    create({ afterStop: () => (process.stdout.write('x'.repeat(${bytes})), console.error('written')) })
    kill()`
  const script = await start(t, code)
  script.child.stdout!.pause()
  await once(script.child.stderr!, 'data')
  script.child.stdout!.resume()
  t.equal(await script.ended, 0)
  t.equal(script.stdout.length, bytes)
})

t.test('in a worker thread, the option does nothing', async (t) => {
  const thread =
    "await (await create().start().ready()).stop(); log(process.listenerCount('SIGTERM')); clearInterval(leak)"
  const code = `
    const { Worker } = await import('node:worker_threads')
    new Worker(${JSON.stringify(await scriptFile(t, prelude + thread))})
    clearInterval(leak)`
  t.strictSame(await run(t, code), clean('0 0'))
})

/** A `node:cluster` program, whose primary runs `onStarted` once its worker is running a job. */
const clusterOf = (onStarted: string, extra = ''): string => `
  const { default: cluster } = await import('node:cluster')
  if (cluster.isPrimary) {
    clearInterval(leak)
    const worker = cluster.fork().on('message', () => { ${onStarted} })
  } else {
    const peer = create({ grace: 60_000 })
    await runJob(peer, finishes(100, stopping(peer)))
    ${extra}
    process.send('started')
  }`

t.test('a cluster worker finishes its work if the primary exits, with or without a signal', async (t) => {
  for (const onStarted of ['process.exit()', 'worker.process.kill(); process.exit()'])
    t.strictSame(await run(t, clusterOf(onStarted)), clean('done after closed 0'))
})

t.test("a cluster worker's channel doesn't delay its exit, and an expected disconnect doesn't stop it", async (t) => {
  t.strictSame(await run(t, clusterOf('worker.process.kill()', 'signaled()')), clean('done after closed 0'))
  const report = "process.on('disconnect', () => setImmediate(() => (log(peer.stopping.aborted), process.exit())))"
  t.strictSame(await run(t, clusterOf('worker.disconnect()', report)), clean('false 0'))
})

t.test("a cluster worker's handler can wait for the primary's response", async (t) => {
  const ask = `signaled().then(() => peer.stop()).then(() => sleep(100)).then(() => {
    process.send('question')
    process.once('message', (text) => log(text))
  })`
  const respond = "worker.isSignaled ? setTimeout(() => worker.send('saved'), 100) : worker.process.kill()"
  t.strictSame(await run(t, clusterOf(`${respond}; worker.isSignaled = true`, ask)), clean('done after closed saved 0'))
})

t.test("a cluster worker can close its server before it notices the primary's exit", async (t) => {
  const extra = `
    const server = (await import('node:http')).createServer((_, response) => response.end())
    await new Promise((resolve) => server.listen(0, '127.0.0.1', resolve))
    await fetch('http://127.0.0.1:' + server.address().port)
    const primary = process.ppid
    process.nextTick(() => {
      while (process.ppid === primary);
      process.emit('SIGTERM')
    })`
  t.strictSame(await run(t, clusterOf('process.exit()', extra)), clean('done after closed 0'))
})
