import type { RejectionCause } from '../common/pure/rejection-cause.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import type { GossipView, MembershipMessage, PeerView } from '../gossip/views.js'
import type { Clock } from '../common/time/clock.js'
import { storedKey, userKey } from './names.js'
import type { SeedRejections } from './health/seed-rejections.js'
import { stampBytes } from './hybrid-logical-clock.js'
import { decodeValue } from '../common/codec/values.js'

/** A key's value, decoded. */
export interface DecodedEntry {
  /** Undefined if the value is larger than requested, or cannot be decoded. */
  readonly value: unknown
  /** The encoded length of the value. */
  readonly bytes: number
  readonly version: number
  /** Unix time in milliseconds; undefined: never. */
  readonly expiresAt: number | undefined
}

/** Sources of the state. */
export interface StateDeps {
  readonly view: GossipView
  readonly clock: Clock
  readonly metadata: unknown
  /** Seeds, without this peer's own address. */
  readonly seeds: () => readonly string[]
  /** Seeds that refuse this peer. */
  readonly seedRejections: SeedRejections
  /** A value cannot be decoded. */
  rejected(from: string, reason: string, cause: RejectionCause): void
}

/** Marks a value that could not be decoded. */
export const undecodable = Symbol('undecodable')

/** What a peer knows of its cluster: peers, their keys and values, and what the protocol measures. */
export class ClusterState {
  readonly view: GossipView
  /** The option `metadata` of this peer. */
  readonly metadata: unknown
  readonly seeds: StateDeps['seeds']
  readonly seedRejections: SeedRejections
  readonly #deps: StateDeps

  constructor(deps: StateDeps) {
    this.view = deps.view
    this.metadata = deps.metadata
    this.seeds = deps.seeds
    this.seedRejections = deps.seedRejections
    this.#deps = deps
  }

  /** Like `view.peer`, but includes the measurements that depend on the current time. */
  detail(peer: string): PeerView | undefined {
    return this.view.peer(peer, this.#deps.clock.now())
  }

  /** The latest suspicions and their refutations; `at` is unix time in milliseconds. */
  membershipMessages(): MembershipMessage[] {
    const { view, clock } = this.#deps
    const now = clock.now()
    const offset = clock.wall() - now
    return view.membershipMessages(now).map((message) => ({ ...message, at: Math.round(message.at + offset) }))
  }

  /** The keys of a peer. */
  keys(peer: string): string[] {
    const { view, clock } = this.#deps
    const keys: string[] = []
    for (const stored of view.keys(peer, clock.now())) {
      const key = userKey(stored)
      if (key !== undefined) keys.push(key)
    }
    return keys
  }

  /**
   * Yields the keys of a peer one by one, for a reader that pauses. Each key that exists throughout comes once, and
   * none comes twice. Undefined stands for an entry that is left out, so that the reader can bound its work.
   */
  *walkKeys(peer: string): Iterable<string | undefined> {
    const { view, clock } = this.#deps
    for (const key of view.walkKeys(peer, clock.now())) yield key === undefined ? key : userKey(key)
  }

  /** The value of a peer's key; undefined for an unknown peer or key. */
  read(peer: string, key: string): unknown {
    const { view, clock } = this.#deps
    const found = view.get(peer, storedKey(key), clock.now())
    return found && this.#decodeStamped(peer, found.value)
  }

  /** A key of a peer; its value is decoded if it takes at most `bytesMax`. */
  getEntry(peer: string, key: string, maxBytes = Infinity): DecodedEntry | undefined {
    const { view, clock } = this.#deps
    const found = view.get(peer, storedKey(key), clock.now())
    if (!found) return undefined
    const { value, version, deadline } = found
    const bytes = value.length
    // Versions are counted from the first key, so the capability announcement that precedes it is excluded.
    const counted = view.hasAnnounced(peer) ? version - 1 : version
    const decoded = bytes > maxBytes ? undefined : this.#decodeStamped(peer, value)
    return { value: decoded, bytes, version: counted, expiresAt: this.unixTime(deadline) }
  }

  /** Decodes a value from `start` on. A value that cannot be decoded is reported as rejected. */
  decode(peer: string, bytes: BorrowedBytes, start: number): unknown {
    try {
      return decodeValue(bytes, start)
    } catch (error) {
      this.#deps.rejected(peer, (error as Error).message, 'malformed')
      return undecodable
    }
  }

  /** Unix time in milliseconds of a time on the peer's clock. */
  unixTime(deadline: number): number
  unixTime(deadline: number | undefined): number | undefined
  unixTime(deadline: number | undefined): number | undefined {
    const { clock } = this.#deps
    return deadline === undefined ? undefined : Math.round(clock.wall() + deadline - clock.now())
  }

  #decodeStamped(peer: string, bytes: Uint8Array): unknown {
    const value = this.decode(peer, bytes, stampBytes)
    return value === undecodable ? undefined : value
  }
}
