import type { MessageKind } from '../wire/frame.js'
import type { PayloadFormat } from '../wire/payload.js'

/**
 * Limits on the cache: the number of calls (`maxCalls`), the total size of their results (`maxBytes`) and the age of a
 * result (`maxAgeMs`).
 */
const maxCalls = 10_000
const maxBytes = 64 << 20
const maxAgeMs = 10 * 60_000

/** The response to a duplicate call. It is a failure if the original was a push whose result can't be sent. */
interface CachedResult {
  readonly kind: MessageKind
  readonly bytes: Uint8Array
  readonly format: PayloadFormat
}

interface CachedCall<C> {
  readonly inputHash: string
  /** The running call, or undefined once it has finished. */
  running: C | undefined
  result: CachedResult | undefined
  expiresAt: number
}

/** The result of looking up a key. `other` means that the key was already used with a different input. */
export type CacheEntry<C> =
  | { readonly kind: 'new' }
  | { readonly kind: 'other' }
  | { readonly kind: 'running'; readonly call: C }
  | { readonly kind: 'done'; readonly result: CachedResult }

/**
 * Caches one service's calls by idempotency key. A duplicate call waits for the original while it is running, and gets
 * the cached result afterward. Failed calls are removed, so that they can be retried.
 */
export class IdempotencyCache<C> {
  readonly #calls = new Map<string, CachedCall<C>>()
  #bytes = 0

  find(key: string, inputHash: string, now: number): CacheEntry<C> {
    const cached = this.#calls.get(key)
    if (cached === undefined) return { kind: 'new' }
    if (cached.running === undefined && cached.expiresAt <= now) {
      this.#remove(key, cached)
      return { kind: 'new' }
    }
    if (cached.inputHash !== inputHash) return { kind: 'other' }
    if (cached.running !== undefined) return { kind: 'running', call: cached.running }
    return cached.result === undefined ? { kind: 'new' } : { kind: 'done', result: cached.result }
  }

  start(key: string, inputHash: string, call: C): void {
    this.#calls.set(key, { inputHash, running: call, result: undefined, expiresAt: Infinity })
    this.#evict()
  }

  storeResult(key: string, call: C, result: CachedResult, now: number): void {
    const cached = this.#calls.get(key)
    if (cached?.running !== call) return
    this.#calls.delete(key)
    const { inputHash } = cached
    this.#calls.set(key, { inputHash, running: undefined, result, expiresAt: now + maxAgeMs })
    this.#bytes += result.bytes.length
    this.#evict()
  }

  removeIfRunning(key: string, call: C): void {
    if (this.#calls.get(key)?.running === call) this.#calls.delete(key)
  }

  /**
   * Evicts the oldest results. Running calls are never evicted, because the service's slots already limit their number.
   */
  #evict(): void {
    for (const [key, cached] of this.#calls) {
      if (this.#calls.size <= maxCalls && this.#bytes <= maxBytes) return
      if (cached.running === undefined) this.#remove(key, cached)
    }
  }

  #remove(key: string, cached: CachedCall<C>): void {
    this.#calls.delete(key)
    this.#bytes -= cached.result?.bytes.length ?? 0
  }
}
