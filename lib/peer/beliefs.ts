import { TelepathineError } from '../common/errors.js'
import type { Gossip } from '../gossip/gossip.js'
import type { StoredValue } from '../gossip/views.js'
import { Slices, type Steps } from '../common/pure/slices.js'
import type { Clock } from '../common/time/clock.js'
import type { Reporter } from '../common/warnings.js'
import { storedKey, userKey } from './names.js'
import { readTimestamp } from '../gossip/tables/record.js'
import { isLater, isSameValue, stampBytes } from './hybrid-logical-clock.js'
import { compilePattern, Topics, type Subscription } from './events/topics.js'

/** How long the deletion of a believed key holds. */
export const beliefTombstoneTtlMs = 24 * 3_600_000

/** The user's handler, called with `(peer, value, key, expiresAt)`. */
type BelieveHandler = (...values: never[]) => unknown

/** What {@link Beliefs} use of their peer. */
export interface BeliefsDeps {
  readonly gossip: Gossip
  readonly clock: Clock
  readonly reporter: Reporter
  isRunning(): boolean
  /** Makes `joined()` wait until the returned function is called. */
  delayJoined(): () => void
  /** The stamp of a key's deletion by a believer; 0: none that is remembered. */
  deletionStamp(key: string): number
  /** An own key has changed. */
  onLocalWrite(): void
  /** An adopted value differs from the one before: call the handlers. */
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
 * Adopts values of other peers for the keys that match a pattern. A value that was set later than the own one becomes
 * the own one, byte for byte, with its time stamp. All peers order the stamps alike, so all of them settle on the
 * latest value.
 */
export class Beliefs {
  readonly #deps: BeliefsDeps
  readonly #topics = new Topics<BelieveHandler>()
  /** Keys that could not be adopted for lack of room; `settle` tries again. Bounded by the keys of the other peers. */
  #postponedKeys = new Set<string>()
  #slices = new Slices()
  #isSliceScheduled = false

  constructor(deps: BeliefsDeps) {
    this.#deps = deps
  }

  /** Whether this peer believes no key. */
  get isEmpty(): boolean {
    return this.#topics.isEmpty
  }

  /** Adopts matching keys from now on, and those known already. Returns a function that ends it. */
  add(pattern: string, handler: BelieveHandler): () => void {
    const off = this.#topics.add(pattern, handler)
    const searched = compilePattern(pattern) === undefined ? undefined : this.#deps.delayJoined()
    // Known keys are adopted in a microtask, so that the handler is not called before `add` returns.
    queueMicrotask(() => {
      if (searched === undefined) this.#adoptLatest(pattern)
      else this.#scheduleAdoption(this.#believedKeys(this.#deps.gossip.view.peers('all')), searched)
    })
    return off
  }

  /** The believed keys of some peers, each once, and undefined for each other entry. */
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
      // New slices have all their steps. A peer that has stopped receives all keys again after its next start.
      if (this.#slices.isIdle || !this.#deps.isRunning()) this.#slices = new Slices()
      else {
        this.#scheduleSlice()
        this.#slices.run()
      }
    })
  }

  /** Another peer set a key. */
  onRemoteSet(peer: string, key: string, value: Uint8Array, deadline: number | undefined): void {
    if (this.#topics.isEmpty) return
    const handlers = this.#topics.find(key)
    if (handlers.length === 0) return
    const { gossip, clock } = this.#deps
    const now = clock.now()
    const own = gossip.view.get(gossip.view.name, storedKey(key), now)?.value
    if (own && !isLater(value, own)) return
    if (readTimestamp(value) <= this.#deps.deletionStamp(key)) return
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

  /** Another believer deleted a key: gives up the own value, unless it is later. */
  onRemoteDelete(key: string): void {
    const known = this.localStamp(key)
    if (known === 0 || known > this.#deps.deletionStamp(key)) return
    const { gossip, clock } = this.#deps
    if (gossip.delete(storedKey(key), clock.now())) this.#deps.onLocalWrite()
  }

  /** A value exceeds a limit of this peer. An earlier own one must not stand in for it. */
  onValueOmitted(key: string, head: Uint8Array): void {
    const known = this.localStamp(key)
    if (known === 0 || head.length < stampBytes || known >= readTimestamp(head)) return
    const { gossip, clock } = this.#deps
    if (gossip.delete(storedKey(key), clock.now())) this.#deps.onLocalWrite()
  }

  /** A peer is back after a long time without contact. It may hold values whose deletion has ended meanwhile. */
  onPeerReturned(peer: string, apartMs: number): void {
    if (this.#topics.isEmpty) return
    this.#scheduleAdoption(this.#believedKeys([peer]))
    if (apartMs <= beliefTombstoneTtlMs) return
    const [{ name }, hours] = [this.#deps.gossip.view, Math.floor(apartMs / 3_600_000)]
    const effect =
      'believed keys that were deleted in the meantime can reappear, because deletions are kept for only 24 hours'
    this.#deps.reporter.report({
      code: 'ERR_PEER_LOST',
      subject: `${name} apart ${hours}`,
      cause: `${name} was disconnected from ${peer} for ${hours} hours: ${effect}`,
      remedy: 'delete them again',
    })
  }

  /** The stamp of the own value of a key that this peer believes; otherwise 0. */
  localStamp(key: string): number {
    if (this.#topics.isEmpty || this.#topics.find(key).length === 0) return 0
    const { gossip, clock } = this.#deps
    const own = gossip.view.get(gossip.view.name, storedKey(key), clock.now())?.value
    return own === undefined ? 0 : readTimestamp(own)
  }

  /** There is room again: tries the postponed keys. */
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
