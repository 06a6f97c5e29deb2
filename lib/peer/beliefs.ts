import { TelepathineError } from '../common/errors.js'
import type { Gossip } from '../gossip/gossip.js'
import type { StoredValue } from '../gossip/views.js'
import { Slices, type Steps } from '../common/pure/slices.js'
import type { Clock } from '../common/time/clock.js'
import type { Reporter } from '../common/warnings.js'
import { storedKey, userKey } from './names.js'
import { readTimestamp } from '../gossip/tables/record.js'
import { longTombstoneTtlMs, shortTombstoneTtlMs } from '../gossip/tables/tombstone-ttl.js'
import { isLater, isSameValue, stampBytes } from './hybrid-logical-clock.js'
import { compilePattern, Topics, type Subscription } from './events/topics.js'

/** How long the deletion of a key that is shared through `believe` is remembered, if it is written now. */
export function getBeliefTombstoneTtlMs({ tables }: Gossip): number {
  return tables.hasRoomForLongTombstone(tables.open('B', '')) ? longTombstoneTtlMs : shortTombstoneTtlMs
}

/** The user's handler, called with `(peer, value, key, expiresAt)`. */
type BelieveHandler = (...values: never[]) => unknown

/** The dependencies of {@link Beliefs}. */
export interface BeliefsDeps {
  readonly gossip: Gossip
  readonly clock: Clock
  readonly reporter: Reporter
  isRunning(): boolean
  /** Makes `joined()` wait until the returned function is called. */
  delayJoined(): () => void
  /**
   * Returns the timestamp of the latest deletion of a key shared through `believe`, or 0 if no deletion is remembered.
   */
  getDeletionTimestamp(key: string): number
  /** Called when a local key has changed. */
  onLocalWrite(): void
  /** Calls the user's handlers when an adopted value differs from the previous one. */
  onAdopted(
    handlers: readonly Subscription<BelieveHandler>[],
    peer: string,
    key: string,
    value: Uint8Array,
    deadline: number | undefined,
  ): void
  onError(error: unknown): void
}

/**
 * Implements `believe`, which adopts other peers' values for the keys that match a pattern. A remote value that is
 * newer than the local one is copied byte for byte, including its timestamp. All peers order timestamps in the same
 * way, so they converge on the latest value.
 */
export class Beliefs {
  readonly #deps: BeliefsDeps
  readonly #topics = new Topics<BelieveHandler>()
  /**
   * Keys that couldn't be adopted because this peer was overloaded, to be retried by `retryPostponed`. The set is
   * bounded by the number of keys on other peers.
   */
  #postponedKeys = new Set<string>()
  #slices = new Slices()
  #isSliceScheduled = false

  constructor(deps: BeliefsDeps) {
    this.#deps = deps
  }

  /** Whether there are no `believe` subscriptions. */
  get isEmpty(): boolean {
    return this.#topics.isEmpty
  }

  /** Starts adopting matching keys, including those already received. Returns a function that unsubscribes. */
  add(pattern: string, handler: BelieveHandler): () => void {
    const off = this.#topics.add(pattern, handler)
    const releaseJoined = compilePattern(pattern) === undefined ? undefined : this.#deps.delayJoined()
    // Known keys are adopted in a microtask, so that the handler is not called before `add` returns.
    queueMicrotask(() => {
      if (releaseJoined === undefined) this.#adoptLatest(pattern)
      else this.#scheduleAdoption(this.#believedKeys(this.#deps.gossip.view.peers('all')), releaseJoined)
    })
    return off
  }

  /**
   * Yields each key of the given peers that matches a `believe` pattern, without duplicates. Yields undefined for every
   * other entry, so that the caller can pause a long scan.
   */
  *#believedKeys(peers: readonly string[]): Iterable<string | undefined> {
    const { gossip, clock } = this.#deps
    const seen = new Set<string>()
    for (const peer of peers) {
      for (const stored of gossip.view.walkKeys(peer, clock.now())) {
        const key = stored === undefined ? undefined : userKey(stored)
        const isNew = key !== undefined && this.#topics.find(key).length > 0 && !seen.has(key)
        if (isNew) seen.add(key)
        yield isNew ? key : undefined
      }
    }
  }

  #scheduleAdoption(keys: Iterable<string | undefined>, done?: () => void): void {
    this.#slices.add(this.#adoptEach(keys, done))
    this.#scheduleSlice()
  }

  *#adoptEach(keys: Iterable<string | undefined>, done?: () => void): Steps {
    for (const key of keys) {
      if (key !== undefined) this.#adoptLatest(key)
      yield
    }
    done?.()
  }

  #scheduleSlice(): void {
    if (this.#isSliceScheduled) return
    this.#isSliceScheduled = true
    this.#deps.clock.soon(() => {
      this.#isSliceScheduled = false
      // If no work is pending, replace the scheduler to reset its step budget. Replace it also if the peer has stopped.
      // That drops the pending work, which is safe because the peer receives all keys again when it restarts.
      if (this.#slices.isIdle || !this.#deps.isRunning()) this.#slices = new Slices()
      else {
        this.#scheduleSlice()
        this.#slices.run()
      }
    })
  }

  /**
   * Adopts a value that another peer has set, if the key matches a `believe` pattern and the value is newer than the
   * local one.
   */
  onRemoteSet(peer: string, key: string, value: Uint8Array, deadline: number | undefined): void {
    if (this.#topics.isEmpty) return
    const handlers = this.#topics.find(key)
    if (handlers.length === 0) return
    const { gossip, clock } = this.#deps
    const now = clock.now()
    const own = gossip.view.get(gossip.view.name, storedKey(key), now)?.value
    if (own && !isLater(value, own)) return
    if (readTimestamp(value) <= this.#deps.getDeletionTimestamp(key)) return
    const isNew = !own || !isSameValue(value, own)
    try {
      gossip.set(storedKey(key), value, deadline === undefined ? undefined : deadline - now, now)
    } catch (error) {
      if (error instanceof TelepathineError && error.code === 'ERR_OVERLOAD') this.#postponedKeys.add(key)
      else this.#deps.onError(error)
      return
    }
    this.#deps.onLocalWrite()
    if (isNew) this.#deps.onAdopted(handlers, peer, key, value, deadline)
  }

  /**
   * Handles another peer's deletion of a key shared through `believe`. Deletes the local value too, unless it is newer
   * than the deletion.
   */
  onRemoteDelete(key: string): void {
    const known = this.getLocalTimestamp(key)
    if (known === 0 || known > this.#deps.getDeletionTimestamp(key)) return
    const { gossip, clock } = this.#deps
    if (gossip.delete(storedKey(key), clock.now())) this.#deps.onLocalWrite()
  }

  /**
   * Handles a remote value that wasn't stored because it exceeds a local size limit. If the local value is older, it is
   * deleted, because it would otherwise appear to be current.
   */
  onOversizedValue(key: string, head: Uint8Array): void {
    const known = this.getLocalTimestamp(key)
    if (known === 0 || head.length < stampBytes || known >= readTimestamp(head)) return
    const { gossip, clock } = this.#deps
    if (gossip.delete(storedKey(key), clock.now())) this.#deps.onLocalWrite()
  }

  /**
   * Adopts the values of a peer that is back after a long disconnection. Warns if it was away for longer than deletions
   * are remembered, because it might bring deleted keys back.
   */
  onPeerReturned(peer: string, apartMs: number): void {
    if (this.#topics.isEmpty) return
    this.#scheduleAdoption(this.#believedKeys([peer]))
    const ttlMs = getBeliefTombstoneTtlMs(this.#deps.gossip)
    if (apartMs <= ttlMs) return
    const [{ name }, hours] = [this.#deps.gossip.view, Math.floor(apartMs / 3_600_000)]
    const effect =
      'believed keys that were deleted in the meantime can reappear, ' +
      `because deletions are kept for only ${ttlMs / 3_600_000} hours`
    this.#deps.reporter.report({
      code: 'ERR_PEER_LOST',
      subject: `${name} apart ${hours}`,
      cause: `${name} was disconnected from ${peer} for ${hours} hours: ${effect}`,
      remedy: 'delete them again',
    })
  }

  /** Returns the timestamp of a key's local value, or 0 if it has no value or doesn't match any `believe` pattern. */
  getLocalTimestamp(key: string): number {
    if (this.#topics.isEmpty || this.#topics.find(key).length === 0) return 0
    const { gossip, clock } = this.#deps
    const own = gossip.view.get(gossip.view.name, storedKey(key), clock.now())?.value
    return own === undefined ? 0 : readTimestamp(own)
  }

  /** Retries the keys that couldn't be adopted because of `ERR_OVERLOAD`. Called when the send backlog has drained. */
  retryPostponed(): void {
    const keys = this.#postponedKeys
    if (keys.size === 0) return
    this.#postponedKeys = new Set()
    this.#scheduleAdoption(keys)
  }

  /** Adopts the latest known value of a key. */
  #adoptLatest(key: string): void {
    if (this.#topics.find(key).length === 0) return
    const { gossip, clock } = this.#deps
    let latest: StoredValue | undefined
    let owner = ''
    for (const peer of gossip.view.peers('all')) {
      const held = gossip.view.get(peer, storedKey(key), clock.now())
      if (!held || (latest && !isLater(held.value, latest.value))) continue
      latest = held
      owner = peer
    }
    if (latest) this.onRemoteSet(owner, key, latest.value, latest.deadline)
  }
}
