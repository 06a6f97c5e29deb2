/**
 * Tests message ordering that isn't documented, but that programs rely on. Both peers share an event loop, so the
 * outcome depends on the order in which the OS receives a datagram and a TCP frame. The tests run only on Linux,
 * because only Linux delivers loopback traffic synchronously, within the send call.
 */
import t, { type Test } from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'

const onLinux = { skip: process.platform !== 'linux' }
const rounds = Array.from({ length: 50 }, (_, i) => i)

async function pair(t: Test) {
  const server = await new Telepathine(0, [], { address: '127.0.0.1' }).start().joined()
  const client = await new Telepathine(0, [server.name], { address: '127.0.0.1' }).start().joined()
  t.teardown(() => Promise.all([client.stop(), server.stop()]))
  return { client, server, caller: new Dispatcher(client), worker: new Dispatcher(server) }
}

t.test('a map write arrives before the next call, even if calls are batched', onLinux, async (t) => {
  const { client, server, caller, worker } = await pair(t)
  worker.serve('log', () => {})
  worker.serve('quote', () => server.map('prices').get('tea'))
  await Promise.all([caller.waitFor('log'), caller.waitFor('quote')])
  const quotes: unknown[] = []
  for (const price of rounds) {
    const logged = caller.request('log', 'the price changes')
    client.map('prices').set('tea', price)
    quotes.push(await caller.request('quote', 0))
    await logged
  }
  t.strictSame(quotes, rounds)
})

t.test("a handler's map write arrives before its response, even if responses are batched", onLinux, async (t) => {
  const { client, server, caller, worker } = await pair(t)
  worker.serve('page', () => 'a page')
  worker.serve('login', (user: number) => void server.map('sessions').set(`user ${user}`, user))
  await Promise.all([caller.waitFor('page'), caller.waitFor('login')])
  const sessions: unknown[] = []
  for (const user of rounds) {
    const pages = [1, 2, 3].map((page) => caller.request('page', page))
    await caller.request('login', user)
    sessions.push(client.map('sessions').get(`user ${user}`))
    await Promise.all(pages)
  }
  t.strictSame(sessions, rounds)
})
