import { lookup, type LookupAddress } from 'node:dns'
import type { LookupFunction } from 'node:net'
import { shuffle } from '../../common/pure/random.js'

/** `dns.lookup` with the option `all`. */
export type LookupAll = (
  host: string,
  options: { readonly all: true },
  callback: (error: NodeJS.ErrnoException | null, addresses: LookupAddress[]) => void,
) => void

/** Receives the addresses of a host name, or an error and none. */
type HostCallback = (error: NodeJS.ErrnoException | null, addresses: readonly LookupAddress[]) => void

/** Pause after a failed look-up. Doubles with each failure in a row, and is at least as long as the look-up took. */
const minRetryDelayMs = 500
/** Well below the 5 s for which a restarted seed with a host name waits to be dialled. */
const maxRetryDelayMs = 1_500
/** A look-up that fails after this time is slow. */
const slowLookupMs = 1_000
/** Most host names cached. Beyond it, all are dropped except those with a look-up in progress. */
const maxCachedNames = 4_096

interface HostEntry {
  error: NodeJS.ErrnoException | null
  addresses: readonly LookupAddress[]
  /** End and duration of the last look-up, and the number of failures in a row. */
  endedAt: number
  durationMs: number
  failures: number
  waiting: HostCallback[] | undefined
}

/**
 * A DNS cache for all peers of the process. Node.js runs each `dns.lookup` in libuv's thread pool, which has four
 * threads by default and also serves the file system. A name server that does not answer could block them all. So each
 * name has one look-up at a time and a pause after a failure, and slow names are looked up one after the other.
 */
export class HostResolver {
  readonly #lookupAll: LookupAll
  readonly #now: () => number
  readonly #entries = new Map<string, HostEntry>()
  /** The slow name being looked up. */
  #slowEntry: HostEntry | undefined

  constructor(lookupAll: LookupAll = lookup, now: () => number = () => performance.now()) {
    this.#lookupAll = lookupAll
    this.#now = now
  }

  /**
   * Looks up the addresses of a host name. Calls back at once if the cached answer is at most `ageMsMax` old. If
   * `waitingMax` callers are waiting for the same name already, the result is an error.
   */
  find(host: string, maxAgeMs: number, maxWaiting: number, callback: HostCallback): void {
    const entry = this.#entries.get(host) ?? this.#add(host)
    if (entry === undefined) return callback(notFoundError(host), [])
    if (entry.waiting !== undefined) {
      if (entry.waiting.length < maxWaiting) entry.waiting.push(callback)
      else callback(notFoundError(host), [])
      return
    }
    const ageMs = this.#now() - entry.endedAt
    const isSlow = entry.error !== null && entry.durationMs > slowLookupMs
    const retryDelayMs = Math.max(
      entry.durationMs,
      Math.min(maxRetryDelayMs, minRetryDelayMs * 2 ** (entry.failures - 1)),
    )
    const mayLookUp =
      entry.error === null ? ageMs > maxAgeMs : ageMs > retryDelayMs && !(isSlow && this.#slowEntry !== undefined)
    if (!mayLookUp) return callback(entry.error, entry.addresses)
    if (isSlow) this.#slowEntry = entry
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
      if (this.#slowEntry === entry) this.#slowEntry = undefined
      for (const each of waiting) each(entry.error, entry.addresses)
    })
  }

  #add(host: string): HostEntry | undefined {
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

/** Shared by all peers of the process. */
export const hostResolver = new HostResolver()

/** A connection may use a cached answer of this age. */
const dialCacheTtlMs = 1_000

/** All IP addresses of a host name, as a connection would find them. */
export function addressesOf(host: string, resolver = hostResolver): Promise<string[]> {
  return new Promise((resolve, reject) => {
    resolver.find(host, dialCacheTtlMs, Infinity, (error, addresses) => {
      if (error === null) resolve(addresses.map(({ address }) => address))
      else reject(error)
    })
  })
}

/**
 * A look-up for `net.connect` that returns the addresses in random order. A host name may stand for several peers, as a
 * headless service of Kubernetes does. Resolvers put the nearest address first, and that is our own: without the
 * shuffle, a peer would only ever dial itself.
 *
 * @param unit returns a random number in [0, 1)
 */
export function shuffledLookup(unit: () => number = Math.random, resolver = hostResolver): LookupFunction {
  return (host, { all, family }, callback) => {
    resolver.find(host, dialCacheTtlMs, Infinity, (error, addresses) => {
      const fit = family === 4 || family === 6 ? addresses.filter((each) => each.family === family) : addresses
      const [first, ...rest] = shuffle({ below: (n) => Math.floor(unit() * n) }, [...fit])
      // Sockets expect an asynchronous answer.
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
