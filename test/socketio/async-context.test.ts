import { AsyncLocalStorage } from 'node:async_hooks'
import t from 'tap'
import { until } from '../fixtures/until.js'
import { cluster, connect, type Member } from './fixtures/cluster.js'

t.test("a listener for a remote packet does not see the previous listener's async context", async (t) => {
  const [a, b] = (await cluster(t, 2)) as [Member, Member]
  const clients = [b.client, connect(t, b.url), connect(t, b.url)]
  await until(() => clients.every(({ connected }) => connected))
  const { adapter, sockets } = b.server.of('/')
  const tenant = new AsyncLocalStorage<string>()
  t.teardown(() => tenant.disable())
  let seen: unknown[] = []
  const listener = (): void => {
    seen.push(tenant.getStore())
    tenant.enterWith('anna')
  }
  const expect = async (name: string, calls: number): Promise<void> => {
    await until(() => seen.length >= calls)
    t.strictSame(seen, Array.from({ length: calls }), name)
    seen = []
  }

  b.server.on('order', listener).on('ask', (respond) => respond())
  for (let i = 0; i < 5; i++) a.server.serverSideEmit('order')
  await expect('serverSideEmit', 5)
  for (let i = 0; i < 5; i++) a.server.serverSideEmit('ask', listener)
  await expect('acknowledgments of servers', 5)
  for (const client of clients) client.on('ask', (respond) => respond())
  for (let i = 0; i < 5; i++) a.server.except(a.socket.id).timeout(60_000).emit('ask', listener)
  await expect('acknowledgments of clients', 5)

  for (const socket of sockets.values()) socket.onAnyOutgoing(listener)
  a.server.emit('news')
  await expect('onAnyOutgoing', 3)

  adapter.on('join-room', listener).on('leave-room', listener)
  a.server.socketsJoin(['tea', 'coffee'])
  await expect('join-room', 6)
  a.server.socketsLeave(['tea', 'coffee'])
  await expect('leave-room', 6)
  adapter.off('leave-room', listener)

  for (const socket of sockets.values()) socket.on('disconnecting', listener).on('disconnect', listener)
  a.server.disconnectSockets()
  await expect('disconnecting and disconnect', 6)
})
