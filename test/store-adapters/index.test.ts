import { setImmediate } from 'node:timers/promises'
import session from 'express-session'
import { Keyv } from 'keyv'
import t from 'tap'
import type { EngineStores } from '../../lib/queue/engine.js'
import { Queue } from '../../lib/queue/queue.js'
import { keyvStore, rateLimitStore, sessionStore } from '../../lib/store-adapters/index.js'
import { openQueue } from '../../lib/work/index.js'

t.test('clearing an adapter does not delete a later write', async (t) => {
  await using memory = await openQueue('memory:')
  const own = memory.engine.stores as EngineStores
  const clear: EngineStores['clear'] = (range) => setImmediate().then(() => own.clear(range))
  const stores = { get: own.get, change: own.change, keys: own.keys, clear }
  const queue = new Queue('memory:', { ...memory.engine, stores })

  const cache = new Keyv(keyvStore(queue.store('cache')))
  await Promise.all([cache.clear(), cache.set('tea', 4)])
  t.equal(await cache.get('tea'), 4)

  const limiter = rateLimitStore(queue.store('limit'))
  await limiter.increment('anna')
  await Promise.all([limiter.resetAll(), limiter.increment('anna')])
  t.match(await limiter.get('anna'), { totalHits: 1 })

  const sessions = sessionStore(session, queue.store('sessions'))
  await Promise.all([sessions.clear?.(), sessions.set('id', { cookie: new session.Cookie() })].map(async (it) => it))
  t.ok(await queue.store('sessions').get('id'))
})
