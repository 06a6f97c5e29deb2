import { once } from 'node:events'
import { createServer } from 'node:net'
import t from 'tap'
import { NCAgent, type NCPacket } from '../../../lib/netcluster/index.js'
import { encodeFrames } from '../../../lib/netcluster/server/message-batch.js'
import { socketPath } from '../../../lib/netcluster/names.js'
import { encodeHandshake, frameKinds } from '../../../lib/netcluster/packet.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { TestAgent, on, serve, socketFolder } from '../fixtures/channels.js'

t.test('a message reaches each agent on its channel once, and its sender receives it synchronously', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  one.agent.emit('log', { text: 'TESTE' })
  t.strictSame(
    one.packets,
    [{ channel: 'A', broadcast: false, event: 'log', data: { text: 'TESTE' } }],
    'it arrives immediately',
  )
  one.agent.emit('end', undefined, true)
  t.strictSame(await two.before('end'), ['A:log'])
  t.match(two.packets[1], { broadcast: true, data: undefined })
  two.agent.emit('back')
  t.strictSame(await one.before('back'), ['A:log', 'A:end'], 'its own message does not return from the server')
})

t.test("a listener's pattern must match the entire event name", async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const heard: string[] = []
  for (const pattern of ['lo', 'lo.*', 'log', '.*']) two.agent.on(pattern, () => heard.push(pattern))
  t.throws(() => two.agent.on('(', () => undefined), { code: 'ERR_KEY' })
  one.agent.emit('log')
  one.agent.emit('end')
  await two.before('end')
  t.strictSame(heard, ['lo.*', 'log', '.*', '.*'])
})

t.test('once() listeners fire once, and removeListener() removes only the given listener', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const heard: string[] = []
  const listener = (name: string) => () => heard.push(name)
  const second = listener('second')
  two.agent.once('log', listener('once')).on('log', listener('first')).on('log', second).on('log', listener('third'))
  two.agent.removeListener('log', second).removeListener('log', second).removeListener('never', second)
  one.agent.emit('log')
  one.agent.emit('log')
  one.agent.emit('end')
  await two.before('end')
  t.strictSame(heard, ['once', 'first', 'third', 'first', 'third'])
})

t.test('1,000 small messages and multi-megabyte ones arrive intact and in order', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const large = 'x'.repeat(1_000_000)
  for (let i = 0; i < 1_000; i++) one.agent.emit('n', i)
  one.agent.emit('large', large)
  one.agent.emit('bytes', Buffer.alloc(3_000_000, 7))
  one.agent.emit('end')
  await two.before('end')
  t.strictSame(
    two.packets.slice(0, 1_000).map(({ data }) => data),
    Array.from({ length: 1_000 }, (_, i) => i),
  )
  t.equal(two.packets[1_000]?.data === large, true)
  t.ok(Buffer.alloc(3_000_000, 7).equals(two.packets[1_001]?.data as Buffer))
})

t.test('delivers the data of an event with a long name', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const values = [{ a: 1 }, 'short', 'x'.repeat(100), '語'.repeat(4_096)]
  for (const length of [250, 251, 252, 600, 1_024]) for (const data of values) one.agent.emit('e'.repeat(length), data)
  one.agent.emit('end')
  await two.before('end')
  t.strictSame(
    two.packets.slice(0, -1).map(({ data }) => data),
    [250, 251, 252, 600, 1_024].flatMap(() => values),
  )
})

t.test('connect() calls back once it is connected, or with an error', async (t) => {
  const server = await serve(t, { A: {} })
  const agent = new NCAgent({ socketdir: server.socketdir })
  t.teardown(() => agent.disconnect())
  await new Promise<void>((resolve) => {
    void agent.connect('A', (error) => {
      t.equal(error, undefined)
      t.type(agent.uuid, 'string')
      resolve()
    })
    t.equal(agent.uuid, undefined, 'not yet')
  })
  t.equal(agent.channel, 'A')
  const message = 'already connected to channel "A"; call disconnect() first'
  await t.rejects(agent.connect('A'), { code: 'ERR_OPTION', message })
  const other = new NCAgent({ socketdir: server.socketdir })
  const error = await new Promise<NodeJS.ErrnoException | undefined>(
    (resolve) => void other.connect('missing', resolve),
  )
  t.match(error, {
    code: 'ENOENT',
    message: `channel missing: no server is listening at ${socketPath(server.socketdir, 'missing')}`,
  })
  await t.rejects(other.connect(''), { code: 'ERR_OPTION' })
  await other.connect('A')
  t.equal(other.channel, 'A', 'it can connect after a failed attempt')
  await other.disconnect()
})

t.test('emit() buffers messages while the agent is connecting, and throws after disconnect()', async (t) => {
  const server = await serve(t, { A: {} })
  const two = await on(t, server, 'A')
  const agent = new NCAgent({ socketdir: server.socketdir })
  t.throws(() => agent.emit('early'), { code: 'ERR_STOPPED', message: /not connected/ })
  const connected = agent.connect('A')
  agent.emit('first')
  await connected
  agent.emit('last')
  await agent.disconnect()
  t.throws(() => agent.emit('late'), { code: 'ERR_STOPPED' })
  t.equal(await two.before('last').then((before) => before.join()), 'A:first')
  two.agent.emit('still')
  t.equal(two.packets.at(-1)?.event, 'still', 'other agents stay connected')
  await agent.disconnect()
  await agent.connect('A')
  two.agent.emit('again')
  await new TestAgent(agent).before('again')
  await agent.disconnect()
})

t.test('disconnect() cancels a pending connect()', async (t) => {
  const server = await serve(t, { A: {} })
  const agent = new NCAgent({ socketdir: server.socketdir })
  const connected = agent.connect('A')
  const undelivered: NCPacket[] = []
  agent.events.on('undelivered', (packets) => undelivered.push(...packets))
  agent.emit('never', 1)
  await Promise.all([t.rejects(connected, { code: 'ERR_STOPPED' }), agent.disconnect()])
  t.match(undelivered, [{ event: 'never', data: 1 }])
})

t.test('emit() throws for an invalid message without calling any listener', async (t) => {
  const server = await serve(t, { A: {} })
  const one = await on(t, server, 'A', { maxBufferBytes: 100_000 })
  t.throws(() => one.agent.emit(''), { code: 'ERR_KEY' })
  t.throws(() => one.agent.emit('\ud800'), { code: 'ERR_KEY' })
  t.throws(() => one.agent.emit('x'.repeat(1_025)), { code: 'ERR_KEY', message: /a string of 1 to 1024 bytes/ })
  t.throws(() => one.agent.emit('log', () => 1), { code: 'ERR_VALUE' })
  t.throws(() => one.agent.emit('log', Buffer.alloc(9 << 20)), { code: 'ERR_TOO_LARGE' })
  t.throws(() => one.agent.emit('log', 'x'.repeat(100_001)), { code: 'ERR_OVERLOAD' })
  t.strictSame(one.packets, [])
  t.throws(() => new NCAgent({ maxBufferBytes: 0 }), { code: 'ERR_OPTION' })
  t.throws(() => new NCAgent({ sokcetdir: '/tmp' } as never), { code: 'ERR_OPTION', message: /option sokcetdir/ })
})

t.test('emit() returns false under backpressure, and the drain event fires when the backlog clears', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  let waited = 0
  for (let i = 0; i < 5_000; i++) {
    if (one.agent.emit('n', 'x'.repeat(1_000))) continue
    waited++
    await new Promise<void>((resolve) => one.agent.events.once('drain', resolve))
  }
  one.agent.emit('end')
  t.equal((await two.before('end')).length, 5_000)
  t.ok(waited > 0, `waited ${waited} times`)
})

t.test('reports an exception in a listener and keeps delivering messages', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const errors: string[] = []
  two.agent.events.on('error', (error) => errors.push(error.message))
  two.agent.on('log', () => {
    throw new Error('of a listener')
  })
  one.agent.emit('log')
  one.agent.emit('end')
  await two.before('end')
  t.strictSame(errors, ['of a listener'])
})

t.test('after a server restart, buffered messages are delayed so that other agents can reconnect', async (t) => {
  const server = await serve(t, { A: { propagatetochannels: 'B' }, B: {} })
  const { config } = server
  const [{ agent }, listener] = [await on(t, server, 'A'), await on(t, server, 'B')]
  const away = Promise.all([once(agent.events, 'disconnect'), once(listener.agent.events, 'disconnect')])
  await server.stop()
  await away
  agent.emit('meanwhile')
  const back = once(agent.events, 'connect')
  server.config = { ...config, channels: { control: {}, A: {} } }
  await server.start()
  await back
  await server.reload(config)
  agent.emit('end')
  t.strictSame(await listener.before('end'), ['A:meanwhile'])
})

t.test('a graceful server restart loses no messages, even from an agent that disconnects meanwhile', async (t) => {
  const server = await serve(t, { A: {} })
  const [{ agent }, listener] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const undelivered: NCPacket[] = []
  agent.events.on('undelivered', (packets) => undelivered.push(...packets))
  agent.emit('taken')
  await listener.before('taken')
  agent.emit('in the socket')
  await server.stop()
  agent.emit('end')
  await Promise.all([agent.disconnect(), server.start()])
  t.strictSame(undelivered, [])
  t.strictSame(await listener.before('end'), ['A:taken', 'A:in the socket'])
})

t.test('if the connection is lost with a full buffer, the agent emits a drain event and a warning', async (t) => {
  const socketdir = await socketFolder(t)
  const dying = createServer((socket) =>
    socket.once('data', () => {
      for (const buffer of encodeFrames([encodeHandshake(frameKinds.welcome, { protocol: 1, uuid: 'a' })]))
        socket.write(buffer)
      socket.once('data', () => socket.destroy())
    }),
  ).listen(socketPath(socketdir, 'A'))
  const agent = new NCAgent({ socketdir, maxBufferBytes: 1_000 })
  t.teardown(() => agent.disconnect().then(() => void dying.close()))
  await agent.connect('A')
  const warnings = await captureWarnings(async () => {
    t.equal(agent.emit('log', 'x'.repeat(600)), false)
    await once(agent.events, 'drain', { signal: AbortSignal.timeout(10_000) })
  })
  t.match(warnings, [/^1 messages on channel A may not have arrived; listen for the undelivered event/])
})

t.test('connect() logs a warning on failure only if its callback has no error parameter', async (t) => {
  const agent = new NCAgent({ socketdir: (await serve(t, { A: {} })).socketdir })
  t.strictSame(await captureWarnings(() => agent.connect('B', (error) => error)), [])
  t.match(await captureWarnings(() => agent.connect('B', () => undefined)), [
    /no server is listening.*start the server first/,
  ])
})

t.test(
  'rejects a wrong argument before it connects or emits, and disconnect() works as a signal listener',
  async (t) => {
    const server = await serve(t, { A: {} })
    const { agent, packets } = await on(t, server, 'A')
    const idle = new NCAgent({ socketdir: server.socketdir, maxBufferBytes: null as never })
    t.throws(() => idle.connect('A', { timeout: 5 } as never), { code: 'ERR_OPTION', message: /^callback must be/ })
    t.equal(idle.channel, undefined)
    t.throws(() => agent.emit('move', 1, 2 as never), { code: 'ERR_OPTION', message: /^broadcast .*, got 2$/ })
    t.throws(() => agent.removeListener('move', undefined as never), { code: 'ERR_OPTION' })
    const disconnect: (...args: unknown[]) => Promise<void> = agent.disconnect.bind(agent)
    t.strictSame([agent.channel, packets], ['A', []])
    await disconnect('SIGTERM', 15)
    t.equal(agent.channel, undefined)
  },
)
