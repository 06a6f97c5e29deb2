import { createHash } from 'node:crypto'
import { describe } from '../common/arguments.js'
import { messageOf } from '../common/thrown.js'
import { reportToAll } from '../common/warnings.js'
import type { Store } from '../queue/stores/store.js'
import { checkStore } from './check.js'

/** The requests of a client in its present window. */
export interface RateLimitCount {
  /** The number of requests, including refused requests. */
  totalHits: number
  /** When the window ends. */
  resetTime: Date
}

/** A store as express-rate-limit calls it. */
export interface RateLimitStore {
  /** Distinguishes this limit from the others of a request. */
  readonly prefix: string
  /** Takes the length of the window, milliseconds. */
  init(options: { windowMs: number }): void
  /** The count of a client; undefined outside a window. */
  get(key: string): Promise<RateLimitCount | undefined>
  /** Counts a request. The first one begins the window. */
  increment(key: string): Promise<RateLimitCount>
  /** Takes a request back. If the store fails, the request stays counted, with a warning. */
  decrement(key: string): Promise<void>
  /** Forgets a client. */
  resetKey(key: string): Promise<void>
  /** Forgets all clients. */
  resetAll(): Promise<void>
}

/**
 * A store for express-rate-limit that counts exactly, over all processes. Each limit needs a store with its own name.
 *
 * ```ts
 * app.use(rateLimit({ limit: 10, windowMs: 60_000, store: rateLimitStore(queue.store('logins')) }))
 * ```
 *
 * @throws TelepathineError `ERR_OPTION` without a store
 */
export function rateLimitStore(store: Store): RateLimitStore {
  const counts = checkStore<RateLimitCount>('rateLimitStore', store)
  let windowMs = 60_000
  return {
    prefix: `${counts.name}:`,
    // A window from an environment variable is a string, which rate-limit-redis accepts.
    init: (options: { windowMs: unknown }) => void (windowMs = Number(options.windowMs)),
    get: async (key) => ifCurrent(await counts.get(keyOf(key))),
    increment: (key) => {
      const windowEnd = (): number => Math.min(Date.now() + windowMs, dateMax)
      const count = (old: RateLimitCount | undefined): RateLimitCount => {
        const { totalHits, resetTime } = ifCurrent(old) ?? { totalHits: 0, resetTime: new Date(windowEnd()) }
        return { totalHits: totalHits + 1, resetTime }
      }
      return counts.update(keyOf(key), count, windowEnd() + lingerMs)
    },
    decrement: async (key) => {
      try {
        await counts.update(keyOf(key), (old) => old && { ...old, totalHits: Math.max(0, old.totalHits - 1) })
      } catch (error) {
        // express-rate-limit 7 leaves a rejection unhandled, which ends the process.
        reportToAll({
          code: 'ERR_QUEUE',
          subject: `decrement in ${counts.name}`,
          cause: `the rate limit ${describe(counts.name)} could not refund a request, so it may stay counted`,
          detail: messageOf(error),
        })
      }
    },
    resetKey: async (key) => void (await counts.delete(keyOf(key))),
    resetAll: () => counts.clear(),
  }
}

const dateMax = 8.64e15
/** A count stays this much longer, so that neither a late request nor the database's clock ends its window early. */
const lingerMs = 60_000

function ifCurrent(count: RateLimitCount | undefined): RateLimitCount | undefined {
  return count !== undefined && count.resetTime.getTime() > Date.now() ? count : undefined
}

/** Hashes keys that a store might refuse: a `keyGenerator` may return anything, such as a header of any length. */
function keyOf(given: unknown): string {
  const key = String(given)
  return /^[!-~]{1,200}$/.test(key) ? key : `sha256 ${createHash('sha256').update(key, 'utf16le').digest('base64')}`
}
