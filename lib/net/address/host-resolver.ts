import { lookup, type LookupAddress } from 'node:dns'
import type { LookupFunction } from 'node:net'
import { shuffle } from '../../common/pure/random.js'

/** `dns.lookup` with the option `all`. */
export type LookupAll = (
  host: string,
  options: { readonly all: true },
  found: (error: NodeJS.ErrnoException | null, addresses: LookupAddress[]) => void,
) => void

/** Receives the addresses of a host name, or an error and none. */
type HostCallback = (error: NodeJS.ErrnoException | null, addresses: readonly LookupAddress[]) => void

/** Pause after a failed look-up. Doubles with each failure in a row, and is at least as long as the look-up took. */
const pauseMsMin = 500
/** Well below the 5 s for which a restarted seed with a host name waits to be dialled. */
const pauseMsMax = 1_500
/** A look-up that fails after this time is slow. */
const slowMs = 1_000
/** Most host names cached. Beyond it, all are dropped except those with a look-up in progress. */
const namesMax = 4_096

interface HostEntry {
  error: NodeJS.ErrnoException | null
  addresses: readonly LookupAddress[]
  /** End and duration of the last look-up, and the number of failures in a row. */
  endedAt: number
  tookMs: number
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
  readonly #names = new Map<string, HostEntry>()
  /** The slow name being looked up. */
  #slow: HostEntry | undefined

  constructor(lookupAll: LookupAll = lookup, now: () => number = () => performance.now()) {
    this.#lookupAll = lookupAll
    this.#now = now
  }

  /**
   * Looks up the addresses of a host name. Calls back at once if the cached answer is at most `ageMsMax` old. If
   * `waitingMax` callers are waiting for the same name already, the result is an error.
   */
  find(host: string, ageMsMax: number, waitingMax: number, found: HostCallback): void {
    const name = this.#names.get(host) ?? this.#add(host)
    if (name === undefined) return found(notFound(host), [])
    if (name.waiting !== undefined) {
      if (name.waiting.length < waitingMax) name.waiting.push(found)
      else found(notFound(host), [])
      return
    }
    const ageMs = this.#now() - name.endedAt
    const isSlow = name.error !== null && name.tookMs > slowMs
    const pauseMs = Math.max(name.tookMs, Math.min(pauseMsMax, pauseMsMin * 2 ** (name.failures - 1)))
    const mayLookUp = name.error === null ? ageMs > ageMsMax : ageMs > pauseMs && !(isSlow && this.#slow !== undefined)
    if (!mayLookUp) return found(name.error, name.addresses)
    if (isSlow) this.#slow = name
    this.#lookUp(host, name, found)
  }

  #lookUp(host: string, name: HostEntry, found: HostCallback): void {
    const began = this.#now()
    name.waiting = [found]
    this.#lookupAll(host, { all: true }, (error, addresses) => {
      const waiting = name.waiting ?? []
      name.waiting = undefined
      name.error = error ?? (addresses.length === 0 ? notFound(host) : null)
      name.addresses = name.error === null ? addresses : []
      name.failures = name.error === null ? 0 : name.failures + 1
      name.endedAt = this.#now()
      name.tookMs = name.endedAt - began
      if (this.#slow === name) this.#slow = undefined
      for (const each of waiting) each(name.error, name.addresses)
    })
  }

  #add(host: string): HostEntry | undefined {
    if (this.#names.size >= namesMax) {
      for (const [each, { waiting }] of this.#names) if (waiting === undefined) this.#names.delete(each)
      if (this.#names.size >= namesMax) return undefined
    }
    const name: HostEntry = {
      error: null,
      addresses: [],
      endedAt: -Infinity,
      tookMs: 0,
      failures: 0,
      waiting: undefined,
    }
    this.#names.set(host, name)
    return name
  }
}

/** Shared by all peers of the process. */
export const hostResolver = new HostResolver()

/** A connection may use a cached answer of this age. */
const dialAgeMs = 1_000

/** All IP addresses of a host name, as a connection would find them. */
export function addressesOf(host: string, names = hostResolver): Promise<string[]> {
  return new Promise((resolve, reject) => {
    names.find(host, dialAgeMs, Infinity, (error, addresses) => {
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
export function shuffledLookup(unit: () => number = Math.random, names = hostResolver): LookupFunction {
  return (host, { all, family }, found) => {
    names.find(host, dialAgeMs, Infinity, (error, addresses) => {
      const fit = family === 4 || family === 6 ? addresses.filter((each) => each.family === family) : addresses
      const [first, ...rest] = shuffle({ below: (n) => Math.floor(unit() * n) }, [...fit])
      // Sockets expect an asynchronous answer.
      process.nextTick(() => {
        if (first === undefined) found(error ?? notFound(host), '')
        else if (all) found(null, [first, ...rest])
        else found(null, first.address, first.family)
      })
    })
  }
}

function notFound(host: string): NodeJS.ErrnoException {
  return Object.assign(new Error(`${host} has no address`), { code: 'ENOTFOUND' })
}
