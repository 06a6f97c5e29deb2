/** Sends real signals to programs that use `stopOnSignals`, and have a web server on its own port. */
import { once } from 'node:events'
import { Agent, get, type IncomingMessage, type RequestOptions } from 'node:http'
import { connect as connectHTTP2 } from 'node:http2'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { clean, outcomeOf, start } from './fixtures/signaled-program.js'

t.jobs = 2
t.setTimeout(fileTimeoutMs)

const largeBytes = 32 << 20

/** Starts a server whose `/slow` route enqueues a job and responds when the program reads a line. */
async function serve(t: Test, { options = '', extra = '', module = 'http' } = {}) {
  const script = await start(
    t,
    `const { createServer } = await import('node:${module}')
    const { once } = await import('node:events')
    const { promisify } = await import('node:util')
    const server = createServer(async ({ url }, response) => {
      if (url === '/') return response.end('ok')
      if (url === '/large') return response.end('x'.repeat(${largeBytes}))
      if (url !== '/slow') return response.flushHeaders()
      log('request')
      await once(process.stdin, 'data').then(() => process.stdin.destroy())
      response.end(await work.enqueue('mail').then(() => 'saved', ({ code }) => code))
    })
    const closeServer = promisify(server.close.bind(server))
    const peer = await create({ grace: 60_000, ${options} }).start().ready()
    const work = new Dispatcher(peer, { queue })
    stopping(peer).then(() => setImmediate(log, 'stopping'))
    ${extra}
    server.listen(0, '127.0.0.1', () => log(server.address().port))`,
  )
  await script.prints((lines) => lines.length > 0)
  const port = Number(script.lines[0])
  const prints = (line: string) => script.prints((lines) => lines.includes(line))
  return {
    port,
    prints,
    signal: () => script.child.kill('SIGTERM'),
    respond: () => script.child.stdin!.write('\n'),
    async request(path: string, more: RequestOptions = {}): Promise<IncomingMessage> {
      const [response] = await once(get({ host: '127.0.0.1', port, path, agent: false, ...more }), 'response')
      return response.on('error', () => undefined)
    },
    async outcome() {
      const { result, stderr } = await outcomeOf(script)
      return { result: result.replaceAll(/^\d+ |request |stopping /g, ''), stderr }
    },
  }
}

const programs = {
  'with no other shutdown code': {},
  'with a handler that only logs': { extra: 'signaled()' },
  'with a handler that closes the server': { extra: 'signaled().then(() => closeServer())' },
  'with a handler that closes it last': { extra: 'signaled().then(() => peer.stop()).then(() => closeServer())' },
  'with an afterStop that closes it': { options: "afterStop: () => closeServer().then(() => log('after'))" },
}
for (const [name, program] of Object.entries(programs)) {
  t.test(`a request can use the peer, and new connections are refused, ${name}`, async (t) => {
    const web = await serve(t, program)
    const slow = web.request('/slow', { agent: new Agent({ keepAlive: true }) })
    await web.prints('request')
    web.signal()
    await web.prints('stopping')
    await t.rejects(once(connect(web.port, '127.0.0.1'), 'connect'), { code: 'ECONNREFUSED' })
    web.respond()
    t.equal((await slow).headers.connection, 'close')
    t.equal(await text(await slow), 'saved')
    t.strictSame(await web.outcome(), clean('after closed 0'))
  })
}

t.test('a server that has had no request is closed too, and keeps its address', async (t) => {
  const extra = 'signaled().then(() => peer.stop()).then(() => log(server.address().address))'
  const web = await serve(t, { extra, options: 'afterStop: undefined' })
  web.signal()
  t.strictSame(await web.outcome(), clean('127.0.0.1 closed 0'))
})

t.test('a job can still call an unref()ed server', async (t) => {
  const extra = `
    const callServer = () => fetch('http://127.0.0.1:' + server.address().port).then((response) => response.text())
    await runJob(peer, () => stopping(peer).then(callServer).then(callServer).then(log))
    server.unref()`
  const web = await serve(t, { extra })
  await text(await web.request('/'))
  web.signal()
  t.strictSame(await web.outcome(), clean('ok after closed 0'))
})

t.test('an unref()ed server keeps its connections for afterStop, but they do not delay the exit', async (t) => {
  const options = 'afterStop: () => sleep(10).then(() => log(sockets.map(({ destroyed }) => destroyed).join()))'
  const extra = `
    const sockets = []
    server.unref().on('connection', (socket) => sockets.push(socket)).keepAliveTimeout = 600_000
    signaled()`
  const web = await serve(t, { options, extra })
  await text(await web.request('/', { agent: new Agent({ keepAlive: true }) }))
  web.signal()
  t.strictSame(await web.outcome(), clean('false closed 0'))
})

t.test('a server that a job opens during the grace period stays open until that period ends', async (t) => {
  const extra = `
    const late = createServer((_, response) => response.end('late'))
    const callLate = () => fetch('http://127.0.0.1:' + late.address().port).then((response) => response.text())
    const listen = () => once(late.listen(0, '127.0.0.1'), 'listening')
    await runJob(peer, () => stopping(peer).then(listen).then(callLate).then(callLate).then(log))
    signaled()`
  const web = await serve(t, { extra })
  web.signal()
  t.strictSame(await web.outcome(), clean('late after closed 0'))
})

t.test('a handler can wait for a connection that was upgraded after a request', async (t) => {
  const extra = `
    server.on('upgrade', (_, socket) => {
      log('upgraded')
      socket.once('data', () => (log('goodbye'), socket.destroy()))
    })
    signaled()`
  const web = await serve(t, { extra })
  const socket = connect(web.port, '127.0.0.1').on('error', () => undefined)
  socket.write('GET / HTTP/1.1\r\nHost: a\r\n\r\n')
  await once(socket, 'data')
  socket.write('GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n')
  await web.prints('upgraded')
  web.signal()
  await web.prints('closed')
  await sleep(200) // Gives the process time to exit too early.
  socket.write('bye')
  t.strictSame(await web.outcome(), clean('upgraded after closed goodbye 0'))
})

t.test("pipelined requests don't delay the exit once their client has gone", async (t) => {
  const web = await serve(t)
  const socket = connect(web.port, '127.0.0.1')
  socket.write('GET /poll HTTP/1.1\r\nHost: a\r\n\r\n'.repeat(20))
  await once(socket, 'data')
  socket.destroy()
  web.signal()
  t.strictSame(await web.outcome(), clean('after closed 0'))
})

t.test('the port stays open during the drain', async (t) => {
  const web = await serve(t, { options: 'drainMS: 60_000', extra: "signaled().then(() => log('signal'))" })
  await text(await web.request('/'))
  web.signal()
  await web.prints('signal')
  const response = await web.request('/', { agent: new Agent({ keepAlive: true }) })
  t.strictSame([await text(response), response.headers.connection], ['ok', 'close'])
})

t.test('a slow client gets all of a large response, even after the grace period', async (t) => {
  const web = await serve(t, { options: 'grace: 0, timeoutMS: 60_000' })
  const response = await web.request('/large')
  web.signal()
  await web.prints('closed')
  t.equal((await text(response)).length, largeBytes)
  t.strictSame(await web.outcome(), clean('after closed 0'))
})

t.test("idle connections, EventSource streams and Socket.IO's polls don't delay the exit", async (t) => {
  const web = await serve(t, { extra: 'server.keepAliveTimeout = 600_000; signaled()' })
  await text(await web.request('/', { agent: new Agent({ keepAlive: true }) }))
  await web.request('/events', { headers: { accept: 'text/event-stream' } })
  await web.request('/socket.io/?EIO=4&transport=polling')
  web.signal()
  t.strictSame(await web.outcome(), clean('after closed 0'))
})

t.test('a request that never ends is cut off at the time limit, even if afterStop waits for it', async (t) => {
  const web = await serve(t, { options: 'grace: 50, timeoutMS: 200, afterStop: closeServer' })
  await web.request('/poll')
  web.signal()
  t.match(await web.outcome(), { result: /^closed 0$/, stderr: /ERR_TIMEOUT.*time limit.*web requests/ })
})

t.test('without a signal, stop() leaves the server alone', async (t) => {
  const extra = "server.once('request', () => peer.stop({ grace: 600_000 }).then(() => log('stopped')))"
  const web = await serve(t, { extra })
  await web.request('/poll')
  t.ok(await web.prints('stopped'))
  t.equal(await text(await web.request('/')), 'ok')
})

t.test('an HTTP/2 request finishes, and its client is told to go away', async (t) => {
  const web = await serve(t, { module: 'http2', extra: 'signaled()' })
  const session = connectHTTP2(`http://127.0.0.1:${web.port}`)
  const slow = text(session.request({ ':path': '/slow' }))
  await web.prints('request')
  web.signal()
  await once(session, 'goaway')
  web.respond()
  t.equal(await slow, 'saved')
  t.strictSame(await web.outcome(), clean('after closed 0'))
})
