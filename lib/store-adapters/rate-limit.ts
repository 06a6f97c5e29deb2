import { createHash } from 'node:crypto'
import { describeValue, invalidArgument } from '../common/arguments.js'
import { TelepathineError } from '../common/errors.js'
import { checkNoExtraArguments } from '../common/extra-arguments.js'
import { errorMessage } from '../common/thrown.js'
import { reportToAllPeers } from '../common/warnings.js'
import type { Store } from '../queue/stores/store.js'
import { checkStore } from './check.js'
import { getStoreClock, toSystemTime } from './store-clock.js'

/** A client's request count for its current rate limit window. */
export interface RateLimitCount {
  /** The number of requests in the window, including rejected requests. */
  totalHits: number
  /** When the window expires and the count resets. */
  resetTime: Date
}

/** The store interface used by express-rate-limit. */
export interface RateLimitStore {
  /** A prefix that distinguishes this rate limit from others that apply to the same request. */
  readonly prefix: string
  /**
   * Sets the window duration, in milliseconds. If it is invalid, or if another limiter has set a different one, this
   * method and `increment` fail with `ERR_OPTION`.
   */
  init(options: { windowMs: number }): void
  /** Resolves to a client's request count, or `undefined` if the client has no active window. */
  get(key: string): Promise<RateLimitCount | undefined>
  /** Increments a client's request count. The first request starts the window. */
  increment(key: string): Promise<RateLimitCount>
  /** Decrements a client's request count. If that fails, it prints a warning and the request might stay counted. */
  decrement(key: string): Promise<void>
  /** Resets a client's request count. */
  resetKey(key: string): Promise<void>
  /** Resets the request counts for all clients. */
  resetAll(): Promise<void>
}

/**
 * Creates an express-rate-limit store that keeps exact counts across all processes. Use a different store name for each
 * rate limit.
 *
 * ```ts
 * app.use(rateLimit({ limit: 10, windowMs: 60_000, store: rateLimitStore(queue.store('logins')) }))
 * ```
 *
 * @throws A `TelepathineError` with code `ERR_OPTION` if `store` isn't a store.
 */
export function rateLimitStore(store: Store): RateLimitStore {
  const counts = checkStore<RateLimitCount>('rateLimitStore', store)
  checkNoExtraArguments(
    'rateLimitStore()',
    arguments,
    1,
    'pass windowMs to rateLimit(), and use the store name as the prefix',
  )
  const clock = getStoreClock(counts)
  const ignoreIfExpired = (count: RateLimitCount | undefined): RateLimitCount | undefined =>
    count !== undefined && count.resetTime.getTime() > clock.wall() ? count : undefined
  // express-rate-limit compares `resetTime` with `Date.now()` to compute its headers.
  const withSystemTime = ({ totalHits, resetTime }: RateLimitCount): RateLimitCount => ({
    totalHits,
    resetTime: new Date(Math.min(toSystemTime(clock, resetTime.getTime()), maxDateMs)),
  })
  let windowMs: number | undefined
  // express-rate-limit 8 only logs an error from `init`, so requests must fail too, or they would use the wrong window.
  let initError: TelepathineError | undefined
  return {
    prefix: `${counts.name}:`,
    init: (options: { windowMs: unknown }) => {
      initError ??= findWindowError(options.windowMs, windowMs)
      if (initError !== undefined) throw initError
      windowMs = Number(options.windowMs)
    },
    get: async (key) => {
      const count = ignoreIfExpired(await counts.get(toStoreKey(key)))
      return count && withSystemTime(count)
    },
    increment: async (key) => {
      if (initError !== undefined) throw initError
      const windowEnd = (): number => Math.min(clock.wall() + (windowMs ?? defaultWindowMs), maxDateMs)
      const count = (old: RateLimitCount | undefined): RateLimitCount => {
        const { totalHits, resetTime } = ignoreIfExpired(old) ?? { totalHits: 0, resetTime: new Date(windowEnd()) }
        return { totalHits: totalHits + 1, resetTime }
      }
      return withSystemTime(await counts.update(toStoreKey(key), count, windowEnd() + expiryMarginMs))
    },
    decrement: async (key) => {
      try {
        await counts.update(toStoreKey(key), (old) => old && { ...old, totalHits: Math.max(0, old.totalHits - 1) })
      } catch (error) {
        // Warn instead of rethrowing, because express-rate-limit 7 leaves the rejection unhandled, which would crash
        // the process.
        reportToAllPeers({
          code: 'ERR_QUEUE',
          subject: `decrement in ${counts.name}`,
          cause: `the rate limit ${describeValue(counts.name)} could not refund a request, so it may stay counted`,
          detail: errorMessage(error),
        })
      }
    },
    resetKey: async (key) => void (await counts.delete(toStoreKey(key))),
    resetAll: () => counts.clear(),
  }
}

function findWindowError(given: unknown, current: number | undefined): TelepathineError | undefined {
  // `windowMs` is a string if it was read from an environment variable. Accept that, as rate-limit-redis does.
  const ms = typeof given === 'string' ? Number(given) : given
  if (typeof ms !== 'number' || !(ms > 0))
    return invalidArgument('windowMs', given, 'a positive number of milliseconds')
  if (ms === (current ?? ms)) return undefined
  const problem = `rate limiters with a windowMs of ${current} and ${ms} cannot share a store`
  return new TelepathineError('ERR_OPTION', `${problem}: call rateLimitStore() with a different store name for each`)
}

const defaultWindowMs = 60_000
const maxDateMs = 8.64e15
/**
 * A request count is stored at least this much longer than its rate limit window, so that neither a slow request nor
 * clock skew at the database can end the window early.
 */
const expiryMarginMs = 60_000

/**
 * Hashes keys that a store might reject, because a `keyGenerator` can return anything, such as a header of any length.
 */
function toStoreKey(given: unknown): string {
  const key = String(given)
  return /^[!-~]{1,200}$/.test(key) ? key : `sha256 ${createHash('sha256').update(key, 'utf16le').digest('base64')}`
}
