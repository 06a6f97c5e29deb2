import session from 'express-session'
import t from 'tap'
import { keyvStore, rateLimitStore, sessionStore } from '../../lib/store-adapters/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'

t.test('in a simulation, rate limits, cached values and sessions expire by virtual time', async (t) => {
  const sim = new Simulation({ peers: 1 })
  const peer = sim.peers[0]!
  await using queue = await openQueue('memory:')
  void new Dispatcher(peer, { queue })
  await sim.run(120_000)
  const open = (name: string) => queue.of(peer).store(name)
  const [limiter, cache] = [rateLimitStore(open('limit')), keyvStore(open('cache'))]
  const sessions = sessionStore(session, open('sessions'), { lifetimeMS: 60_000 })
  limiter.init({ windowMs: 60_000 })
  const leftMs = (await limiter.increment('anna')).resetTime.getTime() - Date.now()
  t.ok(leftMs > 0 && leftMs <= 60_001, 'the Retry-After header is computed from the system clock')
  await cache.set('tea', 4, 60_000)
  for (const [id, settings] of Object.entries({ withMaxAge: { maxAge: 60_000 }, without: {} }))
    await Promise.resolve(sessions.set(id, { cookie: Object.assign(new session.Cookie(), settings) }))
  const read = async () => [
    (await limiter.increment('anna')).totalHits,
    await cache.get('tea'),
    await Promise.resolve(sessions.length?.(undefined as never)),
  ]

  await sim.run(30_000)
  t.strictSame(await read(), [2, 4, 2])
  await sim.run(31_000)
  t.strictSame(await read(), [1, undefined, 0])
})
