import { once } from 'node:events'
import { stat } from 'node:fs/promises'
import { type AddressInfo, createServer } from 'node:net'
import t from 'tap'
import { NCServer } from '../../../lib/netcluster/index.js'
import { socketPath } from '../../../lib/netcluster/names.js'
import { type TestAgent, on, serve, socketFolder } from '../fixtures/channels.js'
import { isWindows } from '../../fixtures/platform.js'

/**
 * Disconnects the agents in `others`, and returns the messages that `listener` has received. It waits for a marker
 * message first, so that none are still in flight.
 */
async function heardBy(
  t: Parameters<typeof on>[0],
  server: NCServer,
  listener: TestAgent,
  ...others: TestAgent[]
): Promise<string[]> {
  await Promise.all(others.map(({ agent }) => agent.disconnect()))
  const fence = await on(t, server, listener.agent.channel ?? '')
  fence.agent.emit('fence')
  const heard = await listener.before('fence')
  await fence.agent.disconnect()
  listener.packets.length = 0
  return heard
}

t.test('routes messages by the rules of the channel they were sent on', async (t) => {
  const server = await serve(t, {
    A: { propagatetochannels: '.*' },
    B: { propagatetochannels: '^A$' },
    C: {},
    D: { propagatetochannels: '^control$' },
  })
  const agents = { A: await on(t, server, 'A'), B: await on(t, server, 'B'), C: await on(t, server, 'C') }
  const D = await on(t, server, 'D')
  const control = await on(t, server, 'control')
  const speakers = await Promise.all(['A', 'B', 'C', 'D'].map((channel) => on(t, server, channel)))
  for (const { agent } of speakers) agent.emit('log')
  t.strictSame((await heardBy(t, server, agents.A, ...speakers)).sort(), ['A:log', 'B:log'])
  t.strictSame((await heardBy(t, server, agents.B)).sort(), ['A:log', 'B:log'])
  t.strictSame((await heardBy(t, server, agents.C)).sort(), ['A:log', 'C:log'])
  t.strictSame((await heardBy(t, server, D)).sort(), ['A:log', 'D:log'])
  t.strictSame(await heardBy(t, server, control), ['D:log'], 'only a pattern with the word control reaches it')
})

t.test('never treats a message forwarded from another channel as a control request', async (t) => {
  const server = await serve(t, { D: { propagatetochannels: 'control' } })
  const [D, control] = [await on(t, server, 'D'), await on(t, server, 'control')]
  const config = server.config
  D.agent.emit('nc-control-reloadconfig', { channels: { control: {} } })
  t.strictSame(await heardBy(t, server, control, D), ['D:nc-control-reloadconfig'])
  t.equal(server.config, config)
})

t.test('only the owner can access the sockets, and stop() removes them', { skip: isWindows }, async (t) => {
  const server = await serve(t, { A: {} })
  const path = socketPath(server.socketdir, 'A')
  t.equal((await stat(path)).mode & 0o777, 0o600)
  t.equal((await stat(server.socketdir)).mode & 0o777, 0o700)
  await server.stop()
  await t.rejects(stat(path), { code: 'ENOENT' })
  await server.start()
  t.ok((await stat(path)).isSocket())
})

t.test('rejects a second server in the same directory without affecting the first', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const second = new NCServer()
  second.config = { ...server.config, channels: { Z: {}, ...server.config.channels } }
  const message = isWindows ? /-control$/ : /control\.sock: another server is already listening there/
  await t.rejects(second.start(), { code: 'EADDRINUSE', message })
  await t.rejects(stat(socketPath(server.socketdir, 'Z')), { code: 'ENOENT' }, 'its other channels are closed')
  const error = await new Promise((resolve) => void second.start(resolve))
  t.match(error, { code: 'EADDRINUSE' })
  one.agent.emit('log')
  await two.before('log')
})

t.test('only one of several servers that start concurrently in the same directory succeeds', async (t) => {
  const socketdir = await socketFolder(t)
  const servers = Array.from({ length: 5 }, () => {
    const server = new NCServer()
    server.config = { socketdir, connecttonet: false, channels: { control: {}, A: {} } }
    t.teardown(() => server.stop())
    return server
  })
  const started = await Promise.allSettled(servers.map((server) => server.start()))
  t.strictSame(started.map(({ status }) => status).sort(), ['fulfilled', ...Array<string>(4).fill('rejected')])
})

t.test('start() rejects an invalid configuration', async (t) => {
  const server = new NCServer()
  server.config = { channels: { A: {} } }
  await t.rejects(server.start(), { code: 'ERR_OPTION', message: /includes control/ })
  await t.rejects(server.reload(server.config), { code: 'ERR_STOPPED' })
  await server.stop()
})

t.test('reload() opens new channels, closes removed ones and updates the rules of the rest', async (t) => {
  const server = await serve(t, { A: { propagatetochannels: '.*' }, B: {}, gone: {} })
  const [A, B, gone] = [await on(t, server, 'A'), await on(t, server, 'B'), await on(t, server, 'gone')]
  const closed = once(gone.agent.events, 'disconnect')
  const { socketdir } = server
  await server.reload({ socketdir, connecttonet: false, channels: { control: {}, A: {}, B: {}, fresh: {} } })
  await closed
  await gone.agent.disconnect()
  const fresh = await on(t, server, 'fresh')
  t.equal(fresh.agent.channel, 'fresh')
  const speaker = await on(t, server, 'A')
  speaker.agent.emit('log')
  t.strictSame(await heardBy(t, server, B, speaker), [], 'A no longer propagates')
  t.strictSame(await heardBy(t, server, A), ['A:log'], 'its agents are still connected')
})

t.test('a failed reload changes nothing', async (t) => {
  const server = await serve(t, { A: { propagatetochannels: '.*' }, B: {} })
  const B = await on(t, server, 'B')
  const { config, socketdir } = server
  const channels = { control: {}, fresh: {} }
  await t.rejects(server.reload({ channels: { A: {} } }), { code: 'ERR_OPTION' })
  const message = /socketdir must not change/
  await t.rejects(server.reload({ channels, connecttonet: false }), { code: 'ERR_OPTION', message })
  const tooLong = { socketdir, channels: { ...channels, ['ü'.repeat(60)]: {} }, connecttonet: false }
  if (!isWindows) await t.rejects(server.reload(tooLong), { code: 'ERR_OPTION', message: /shorter socketdir/ })
  const taken = createServer().listen(0, '127.0.0.1')
  t.teardown(() => taken.close())
  await once(taken, 'listening')
  const listen = `127.0.0.1:${(taken.address() as AddressInfo).port}`
  await t.rejects(server.reload({ socketdir, channels, connecttonet: true, listen }), { code: 'EADDRINUSE' })
  t.equal(server.config, config)
  await t.rejects(stat(socketPath(socketdir, 'fresh')), { code: 'ENOENT' })
  const speaker = await on(t, server, 'A')
  speaker.agent.emit('log')
  t.strictSame(await heardBy(t, server, B, speaker), ['A:log'])
})

t.test('channel names can contain special characters', async (t) => {
  const names = ['..', '.', 'a/b', '__proto__', 'ü ö', '*', 'constructor']
  const server = await serve(t, Object.fromEntries(names.map((name) => [name, {}])))
  const channels: Record<string, object> = JSON.parse('{"control":{},"__proto__":{}}') as Record<string, object>
  await server.reload({ ...server.config, channels: { ...server.config.channels, ...channels } })
  for (const name of names.filter((name) => name !== '__proto__')) {
    const [one, two] = [await on(t, server, name), await on(t, server, name)]
    one.agent.emit('log')
    await two.before('log')
    t.match(two.packets, [{ channel: name }])
  }
})

t.test('rejects a configuration passed as an argument, and stop() works as a signal listener', async (t) => {
  const server = await serve(t, { A: {} })
  t.throws(() => Reflect.construct(NCServer, [server.config]), { code: 'ERR_OPTION', message: /server\.config/ })
  t.throws(() => server.start(server.config as never), { code: 'ERR_OPTION', message: /^callback must be/ })
  const stop: (...args: unknown[]) => Promise<void> = server.stop.bind(server)
  await server.reload(server.config)
  await stop('SIGTERM', 15)
  await t.rejects(server.reload(server.config), { code: 'ERR_STOPPED' })
})
