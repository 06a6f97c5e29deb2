import { lookup, type LookupAddress } from 'node:dns'
import type { LookupFunction } from 'node:net'
import { shuffle } from '../../common/pure/random.js'

/** The signature of `dns.lookup` with the `all` option. */
export type LookupAll = (
  host: string,
  options: { readonly all: true },
  callback: (error: NodeJS.ErrnoException | null, addresses: LookupAddress[]) => void,
) => void

/** Receives the addresses of a hostname, or an error and an empty list. */
type HostCallback = (error: NodeJS.ErrnoException | null, addresses: readonly LookupAddress[]) => void

/**
 * The delay after a failed lookup. It doubles with each consecutive failure, and is at least as long as the lookup
 * took.
 */
const minRetryDelayMs = 500
/**
 * The cap on the doubling retry delay, which is exceeded only if the failed lookup itself took longer. It must be well
 * below 5 s, because a seed that restarts behind a hostname waits only that long for other peers to connect.
 */
const maxRetryDelayMs = 1_500
/** A lookup that takes longer than this to fail is considered slow. */
const slowLookupThresholdMs = 1_000
/** Maximum number of cached hostnames. At the limit, all are evicted except those with a lookup in progress. */
const maxCachedNames = 4_096

interface HostEntry {
  error: NodeJS.ErrnoException | null
  addresses: readonly LookupAddress[]
  /** When the last lookup finished. `durationMs` is how long it took, and `failures` counts consecutive failures. */
  endedAt: number
  durationMs: number
  failures: number
  waiting: HostCallback[] | undefined
}

/**
 * A DNS cache shared by all peers in the process. Node.js runs each `dns.lookup` in libuv's thread pool, which has four
 * threads by default and also serves the file system, so an unresponsive DNS server could block them all. To prevent
 * that, each name has at most one lookup in flight, failures are followed by a delay, and slow names are looked up one
 * at a time.
 */
export class HostResolver {
  readonly #lookupAll: LookupAll
  readonly #now: () => number
  readonly #entries = new Map<string, HostEntry>()
  /** The hostname that is being looked up again after a slow failure, if any. Only one such lookup runs at a time. */
  #activeSlowLookup: HostEntry | undefined

  constructor(lookupAll: LookupAll = lookup, now: () => number = () => performance.now()) {
    this.#lookupAll = lookupAll
    this.#now = now
  }

  /**
   * Looks up the addresses of a hostname. If a lookup of that name is in flight, the callback waits for it, or receives
   * an error if `maxWaiting` callers are already waiting. Otherwise, it runs synchronously if the cached addresses are
   * at most `maxAgeMs` old, or if a failed lookup can't be retried yet.
   */
  find(host: string, maxAgeMs: number, maxWaiting: number, callback: HostCallback): void {
    const entry = this.#entries.get(host) ?? this.#addEntry(host)
    if (entry === undefined) return callback(notFoundError(host), [])
    if (entry.waiting !== undefined) {
      if (entry.waiting.length < maxWaiting) entry.waiting.push(callback)
      else callback(notFoundError(host), [])
      return
    }
    const ageMs = this.#now() - entry.endedAt
    const isSlow = entry.error !== null && entry.durationMs > slowLookupThresholdMs
    const retryDelayMs = Math.max(
      entry.durationMs,
      Math.min(maxRetryDelayMs, minRetryDelayMs * 2 ** (entry.failures - 1)),
    )
    const mayLookUp =
      entry.error === null
        ? ageMs > maxAgeMs
        : ageMs > retryDelayMs && !(isSlow && this.#activeSlowLookup !== undefined)
    if (!mayLookUp) return callback(entry.error, entry.addresses)
    if (isSlow) this.#activeSlowLookup = entry
    this.#lookUp(host, entry, callback)
  }

  #lookUp(host: string, entry: HostEntry, callback: HostCallback): void {
    const startedAt = this.#now()
    entry.waiting = [callback]
    this.#lookupAll(host, { all: true }, (error, addresses) => {
      const waiting = entry.waiting ?? []
      entry.waiting = undefined
      entry.error = error ?? (addresses.length === 0 ? notFoundError(host) : null)
      entry.addresses = entry.error === null ? addresses : []
      entry.failures = entry.error === null ? 0 : entry.failures + 1
      entry.endedAt = this.#now()
      entry.durationMs = entry.endedAt - startedAt
      if (this.#activeSlowLookup === entry) this.#activeSlowLookup = undefined
      for (const each of waiting) each(entry.error, entry.addresses)
    })
  }

  #addEntry(host: string): HostEntry | undefined {
    if (this.#entries.size >= maxCachedNames) {
      for (const [each, { waiting }] of this.#entries) if (waiting === undefined) this.#entries.delete(each)
      if (this.#entries.size >= maxCachedNames) return undefined
    }
    const entry: HostEntry = {
      error: null,
      addresses: [],
      endedAt: -Infinity,
      durationMs: 0,
      failures: 0,
      waiting: undefined,
    }
    this.#entries.set(host, entry)
    return entry
  }
}

/** The DNS cache that all peers in the process share. */
export const hostResolver = new HostResolver()

/** Maximum age of a cached DNS result that is used for a connection. */
const dialCacheTtlMs = 1_000

/** Resolves a hostname to all of its IP addresses, using the same cache as connections. */
export function resolveHostAddresses(host: string, resolver = hostResolver): Promise<string[]> {
  return new Promise((resolve, reject) => {
    resolver.find(host, dialCacheTtlMs, Infinity, (error, addresses) => {
      if (error === null) resolve(addresses.map(({ address }) => address))
      else reject(error)
    })
  })
}

/**
 * Creates a `lookup` function for `net.connect` that returns the addresses in random order. A hostname may resolve to
 * several peers, as a Kubernetes headless service does. Resolvers put the nearest address first, which is our own, so
 * without shuffling, a peer would only ever dial itself.
 *
 * @param unit returns a random number in [0, 1)
 */
export function shuffledLookup(unit: () => number = Math.random, resolver = hostResolver): LookupFunction {
  return (host, { all, family }, callback) => {
    resolver.find(host, dialCacheTtlMs, Infinity, (error, addresses) => {
      const fit = family === 4 || family === 6 ? addresses.filter((each) => each.family === family) : addresses
      const [first, ...rest] = shuffle({ below: (n) => Math.floor(unit() * n) }, [...fit])
      // Sockets expect the callback to be asynchronous.
      process.nextTick(() => {
        if (first === undefined) callback(error ?? notFoundError(host), '')
        else if (all) callback(null, [first, ...rest])
        else callback(null, first.address, first.family)
      })
    })
  }
}

function notFoundError(host: string): NodeJS.ErrnoException {
  return Object.assign(new Error(`${host} has no address`), { code: 'ENOTFOUND' })
}
