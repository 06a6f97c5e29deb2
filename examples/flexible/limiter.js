// rate-limiter-flexible on a store. It replaces RateLimiterRedis, and takes a store as its `storeClient`.
import { createHash } from 'node:crypto'
import { RateLimiterRes } from 'rate-limiter-flexible'
import RateLimiterStoreAbstract from 'rate-limiter-flexible/lib/RateLimiterStoreAbstract.js'

// A store takes keys of up to 512 bytes, and a client may send a longer name.
const hashOf = (key) => createHash('sha256').update(String(key)).digest('base64')

export class RateLimiterStore extends RateLimiterStoreAbstract {
  constructor(options) {
    super(options)
    this.client = options.storeClient
  }

  async _upsert(key, given, durationMs, replaces) {
    const points = Number(given)
    // A count of NaN would never exceed its limit.
    if (!Number.isInteger(points)) throw new TypeError(`points must be an integer, got ${given}`)
    const first = { points, endsAt: durationMs > 0 ? Date.now() + durationMs : Infinity }
    if (replaces) return this.client.set(hashOf(key), first, first.endsAt)
    const add = (old) => (old === undefined ? first : { ...old, points: old.points + points })
    return this.client.update(hashOf(key), add, (present) => present ?? first.endsAt)
  }

  _get(key) {
    return this.client.get(hashOf(key))
  }

  _delete(key) {
    return this.client.delete(hashOf(key))
  }

  _getRateLimiterRes(key, added, { points, endsAt }) {
    const leftMs = endsAt === Infinity ? -1 : Math.max(0, endsAt - Date.now())
    return new RateLimiterRes(Math.max(0, this.points - points), leftMs, points, points === added)
  }
}
