/**
 * Tests the TCP probes that check whether an unresponsive peer may still be running. The peer may be behind a proxy,
 * which accepts a connection even if its backend is down.
 */
import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { stub } from 'sinon'
import t, { type Test } from 'tap'
import { Keyring } from '../../lib/net/auth/keyring.js'
import type { SocketLimits } from '../../lib/net/limits.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import type { OpenOptions } from '../../lib/net/transport.js'
import { message, RecordingTransport } from './fixtures/recording-transport.js'

/**
 * A connection timeout much longer than any stall, so that a probe can end only because its connection closes, not
 * because it times out.
 */
const patient = { dialTimeoutMs: 600_000 }

async function openTransport(t: Test, limits: Partial<SocketLimits>, options: Partial<OpenOptions> = {}) {
  const opened = await new RecordingTransport(new SocketTransport(limits)).open(options)
  t.teardown(() => opened.transport.close(0))
  return opened
}

async function proxy(t: Test, serve: (socket: Socket, count: number) => void) {
  const accepted = { name: '', count: 0 }
  const server = createServer((socket) => serve(socket.resume(), ++accepted.count)).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => server.close())
  accepted.name = `127.0.0.1:${(server.address() as AddressInfo).port}`
  return accepted
}

t.test('a peer is considered dead if its proxy closes or resets two probe connections', async (t) => {
  const { transport } = await openTransport(t, patient)
  const closing = await proxy(t, (socket) => socket.end('no server is available'))
  t.strictSame([await transport.mayRun(closing.name), closing.count], [false, 2])
  t.notOk(await transport.mayRun((await proxy(t, (socket) => socket.resetAndDestroy())).name))
})

t.test('a dead peer is detected even if its proxy closes the connection only after receiving data', async (t) => {
  const { transport } = await openTransport(t, patient)
  t.notOk(await transport.mayRun((await proxy(t, (socket) => socket.once('data', () => socket.end()))).name))
})

t.test('with encryption, a probe sends no bytes, because a TLS proxy would close the connection', async (t) => {
  const { transport } = await openTransport(
    t,
    { dialTimeoutMs: 200 },
    { security: new Keyring(['a key for this test'], 'test') },
  )
  t.ok(await transport.mayRun((await proxy(t, (socket) => socket.once('data', () => socket.end()))).name))
})

t.test('a running peer keeps a probe connection open and does not report it as rejected', async (t) => {
  const [prober, other] = [
    await openTransport(t, { dialTimeoutMs: 200 }),
    await openTransport(t, { helloTimeoutMs: 600_000 }),
  ]
  t.ok(await prober.transport.mayRun(other.name))
  t.strictSame(other.events, [])
})

t.test('a peer is not considered dead if the second probe connection stays open', async (t) => {
  const { transport } = await openTransport(t, { dialTimeoutMs: 200 })
  t.ok(await transport.mayRun((await proxy(t, (socket, count) => count === 1 && socket.end())).name))
})

t.test('a closed probe connection is ignored if the probing process stalled past dialTimeoutMs', async (t) => {
  const { transport } = await openTransport(t, patient)
  let stalledMs = 0
  const now = performance.now.bind(performance)
  const clock = stub(performance, 'now').callsFake(() => now() + stalledMs)
  t.teardown(() => clock.restore())
  const late = await proxy(t, (socket) => {
    stalledMs += patient.dialTimeoutMs
    socket.end()
  })
  t.ok(await transport.mayRun(late.name))
})

t.test('a peer known to be alive is not declared dead when its connection limit rejects probes', async (t) => {
  const { transport } = await openTransport(t, patient)
  const [full, connected] = [await openTransport(t, { maxInbound: 0 }), await openTransport(t, { maxInbound: 1 })]
  t.ok(await transport.mayRun(full.name, () => true))
  let asked = 0
  t.ok(await transport.mayRun(full.name, () => ++asked > 1), 'also if it comes alive during the probe')
  transport.sendFrame(connected.name, message('hello'))
  await connected.until('frame')
  t.ok(await transport.mayRun(connected.name))
})
