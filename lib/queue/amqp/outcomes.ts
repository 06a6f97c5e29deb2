import { randomBytes } from 'node:crypto'
import { refSystemTimers } from '../../common/async/timers.js'
import { deferred, raceTimeout } from '../../common/async/wait.js'
import type { OutcomeListener } from '../engine.js'

/** Limits on the cache: the number of outcomes (`maxOutcomes`) and their total size (`maxOutcomeBytes`). */
const maxOutcomes = 100_000
const maxOutcomeBytes = 128 << 20
/** How long a reader waits for its own marker message to be read back from the stream; see {@link markerPrefix}. */
const markerTimeoutMs = 15_000

/**
 * The message ID prefix of markers. A marker is an empty message that a reader publishes to the stream. When the reader
 * receives its own marker, it knows that it has read all earlier messages.
 */
export const markerPrefix = 'mark '

/**
 * The message ID prefix of claims. A claim is a message with which one of several copies of a job asks to be the one
 * that runs. If several claims have the same ID, the first one wins.
 */
export const claimPrefix = 'claim '

/**
 * Caches the newest messages that this process has read from the outcome stream: job outcomes, and the claims described
 * at {@link claimPrefix}.
 */
export class OutcomeCache {
  readonly #keepMs: number
  readonly #entries = new Map<string, { readonly bytes: Uint8Array; readonly at: number }>()
  readonly #watches = new Map<string, Set<OutcomeListener>>()
  /** Callbacks to run when a marker arrives, by marker ID. */
  readonly #markerCallbacks = new Map<string, () => void>()
  #totalBytes = 0
  /** Whether the stream is being replayed. During a replay, the cache may contain outcomes that were later revoked. */
  #isReplaying = false
  #pendingCatchUp: Promise<void> | undefined
  /** The number of marker messages that `catchUp` has written so far. */
  #markerCount = 0

  constructor(keepMs: number) {
    this.#keepMs = keepMs
  }

  get isWatched(): boolean {
    return this.#watches.size > 0
  }

  get(id: string): Uint8Array | undefined {
    return this.#isReplaying ? undefined : this.#entries.get(id)?.bytes
  }

  watch(token: string, listener: OutcomeListener): () => void {
    let listeners = this.#watches.get(token)
    if (listeners === undefined) this.#watches.set(token, (listeners = new Set()))
    listeners.add(listener)
    return () => {
      listeners.delete(listener)
      if (listeners.size === 0 && this.#watches.get(token) === listeners) this.#watches.delete(token)
    }
  }

  /** Adds a message from the stream to the cache. An empty message revokes the previous outcome. */
  add(id: string, bytes: Uint8Array): void {
    const onMarker = this.#markerCallbacks.get(id)
    if (onMarker !== undefined) return onMarker()
    if (id.startsWith(markerPrefix) || (id.startsWith(claimPrefix) && this.#entries.has(id))) return
    this.#evict(id)
    if (bytes.length === 0) return
    this.#entries.set(id, { bytes, at: Date.now() })
    this.#totalBytes += bytes.length
    for (const [oldest, { at }] of this.#entries) {
      const isOverLimit =
        this.#entries.size > maxOutcomes || this.#totalBytes > maxOutcomeBytes || at < Date.now() - this.#keepMs
      if (!isOverLimit) break
      this.#evict(oldest)
    }
    if (!this.#isReplaying) this.#notifyWatchers(id)
  }

  #notifyWatchers(token: string): void {
    const known = this.#entries.get(token)
    if (known !== undefined) for (const listener of this.#watches.get(token) ?? []) listener(known.bytes)
  }

  /**
   * Resolves once all messages currently in the stream have been read, by writing a marker message and waiting for it
   * to arrive. A call can't reuse a marker that is already in flight, because it may need newer messages, so all such
   * calls share the next marker.
   */
  async catchUp(writeMarker: (marker: string) => Promise<void>): Promise<void> {
    const current = this.#pendingCatchUp
    if (current !== undefined) {
      const count = this.#markerCount
      await current.catch(() => undefined)
      // Another caller has already written a new marker since this call started, so wait for that marker.
      if (this.#markerCount > count) return this.#pendingCatchUp
    }
    this.#pendingCatchUp ??= this.#writeAndAwaitMarker(writeMarker).finally(() => (this.#pendingCatchUp = undefined))
    return this.#pendingCatchUp
  }

  async #writeAndAwaitMarker(writeMarker: (marker: string) => Promise<void>): Promise<void> {
    this.#markerCount++
    const marker = `${markerPrefix}${randomBytes(9).toString('base64url')}`
    const arrival = deferred<'arrived'>()
    this.#markerCallbacks.set(marker, () => arrival.resolve('arrived'))
    try {
      writeMarker(marker).catch(arrival.reject)
      const hasArrived = (await raceTimeout(refSystemTimers, markerTimeoutMs, arrival.promise)) === 'arrived'
      if (!hasArrived) throw new Error(`no outcomes arrived within ${markerTimeoutMs} ms`)
      if (!this.#isReplaying) return
      this.#isReplaying = false
      for (const token of this.#watches.keys()) this.#notifyWatchers(token)
    } finally {
      this.#markerCallbacks.delete(marker)
    }
  }

  /** Clears the cache before the stream is replayed. Lookups return nothing until `catchUp` has completed. */
  resetForReplay(): void {
    this.#isReplaying = true
    this.#entries.clear()
    this.#totalBytes = 0
  }

  close(): void {
    this.#entries.clear()
    this.#watches.clear()
  }

  #evict(id: string): void {
    const known = this.#entries.get(id)
    if (known === undefined) return
    this.#entries.delete(id)
    this.#totalBytes -= known.bytes.length
  }
}
