import sinon from 'sinon'
import t from 'tap'
import { LiveTables, type LiveTablesDeps } from '../../lib/http/live/tables.js'
import { MemberView } from '../../lib/http/member-view.js'
import { requireComplete } from '../../lib/http/require-complete.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { until } from '../fixtures/until.js'
import { CheckingTransport, World } from '../fixtures/world.js'
import { ask, type Question } from './fixtures/ask.js'
import { startWaiting } from './fixtures/waiting.js'
import { resultOf } from './live/fixtures/steps.js'

const requests: [path: string, Question?][] = [
  ['/maps'],
  ['/maps/m'],
  ['/maps/m/k'],
  ['/maps/m/k', { method: 'PUT', json: 1 }],
  ['/maps/m/k', { method: 'DELETE' }],
  ['/presence/p'],
  ['/counters'],
  ['/counters/c', { method: 'POST', json: 1 }],
]
const unavailable = {
  status: 503,
  headers: { 'retry-after': '1' },
  json: { error: { code: 'ERR_ADDRESS', message: /is waiting for its seeds/ } },
}

t.test('the routes for shared data return 503 and write nothing until the peer is complete', async (t) => {
  const { world, peer, registry } = await startWaiting(t)
  await world.run(6_000)
  for (const [path, question] of requests) t.match(await ask(peer, path, question), unavailable, path)
  t.strictSame([peer.map('m').size, peer.counter('c').value], [0, 0])
  t.match(await ask(peer, '/state/k', { method: 'PUT', json: 1 }), { status: 204 }, 'its own keys still work')

  registry.isUp = true
  await world.until(() => peer.isComplete)
  for (const [path, question] of requests) t.not((await ask(peer, path, question)).status, 503, path)
})

t.test('a request to a peer that has just started waits for it to join', async (t) => {
  const { world, peer, registry } = await startWaiting(t)
  const joined = sinon.spy(peer, 'joined')
  const response = ask(peer, '/maps/m/k', { method: 'PUT', json: 1 })
  await until(() => joined.called)
  registry.isUp = true
  await world.until(() => peer.isComplete)
  t.match(await response, { status: 204 })
})

t.test('a request waits at most 7 s for the peer to join', async (t) => {
  const { world, peer } = await startWaiting(t)
  const joined = sinon.spy(peer, 'joined')
  const response = ask(peer, '/maps/m/k')
  await until(() => joined.called)
  await world.run(7_000)
  t.match(await response, unavailable)
})

t.test('a founder keeps serving its data while a misconfigured seed rejects it', async (t) => {
  const world = new World()
  const start = (port: number, cluster: string) =>
    world.peer(port, [':9000', ':9001'], { cluster, transport: new CheckingTransport(world) }).start()
  const peer = await world.settle(start(9001, 'production').joined())
  start(9000, 'typo')
  await world.until(() => !peer.isComplete)
  const handler = sinon.spy()
  await requireComplete(getPeerPort(peer), { handler } as never).handler({} as never)
  t.ok(handler.called)
  await world.stop()
})

t.test('the OpenAPI document mentions the 503', async (t) => {
  const { peer } = await startWaiting(t)
  const paths = { '/counters': { get: { summary: /Returns 503 with Retry-After/ } } }
  t.match(await ask(peer, '/openapi.json'), { json: { paths } })
})

t.test('the status page and the dashboard say that the peer is not ready', async (t) => {
  const { world, peer } = await startWaiting(t)
  await world.run(6_000)
  t.match((await ask(peer, '/plain')).text, /Not ready: this peer is waiting for its seeds/)
  const port = getPeerPort(peer)
  const deps = { port, members: new MemberView(port), queue: { rows: [] }, membershipUpdates: { rows: [] } }
  const tables = new LiveTables(deps as unknown as LiveTablesDeps)
  resultOf(tables.update())
  t.match(tables.all.problems, [{ peer: peer.name, cause: /data can be missing/, remedy: /waiting for its seeds/ }])
})
