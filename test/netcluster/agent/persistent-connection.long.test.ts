import { once } from 'node:events'
import t from 'tap'
import { on, serve } from '../fixtures/channels.js'

t.test('an agent warns if its server stays unavailable', async (t) => {
  const server = await serve(t, { A: {} })
  await on(t, server, 'A')
  const warned = once(process, 'warning')
  await server.stop()
  t.match(await warned, [{ code: 'ERR_PEER_LOST', message: /channel A has no server.*start ncserver/ }])
})
