import type { Notice } from '../../lib/gossip/effects.js'
import type { IncarnationRecord, Write } from './ground-truth.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'
import { fingerprint } from '../report/trace.js'
import { bytesEqual } from './convergence.js'
import { PeerPairMap } from './pairs.js'

/** The changes to one peer's keys that another peer has reported to its application. */
interface ReportedKeys {
  incarnation: number
  /**
   * For each key, the sequence number ({@link Write.order}) of the last reported write. If several writes have the
   * reported value, the earliest possible one is assumed.
   */
  readonly orders: Map<string, number>
  /** When a value was last reported for each key, in virtual milliseconds. */
  readonly arrivalsMs: Map<string, number>
  /** The highest version of any reported key. */
  version: number
}

/** A protocol event that reported a key as deleted or expired. */
interface Removal {
  readonly observer: ObservedPeer
  readonly peer: string
  readonly key: string
  readonly atMs: number
}

/**
 * How late and how early a key may expire. Messages carry the remaining TTL, so a key expires late by the message's
 * transit time, including any stalls and buffering on the link. Rounding can make it expire slightly early.
 */
const lateExpiryToleranceMs = 20_000
const earlyExpiryToleranceMs = 10

/**
 * A key can be removed without being deleted if its owner restarts or is forgotten. In that case, a `peer:new` or
 * `peer:forgotten` event must follow the removal within this time.
 */
const removalCauseTimeoutMs = 5_000

/**
 * Checks that the change events for a key match its owner's writes, in the same order. Writes may be skipped, but not
 * duplicated or invented. Deleted keys, expired keys and values from old incarnations must never reappear.
 */
export class KeyHistoryCheck implements Check {
  readonly #context: CheckContext
  readonly #reportedKeys = new PeerPairMap<ReportedKeys>()
  /**
   * Key removals that match no deletion or expiration, oldest first. Each is a violation unless a `peer:new` or
   * `peer:forgotten` event follows.
   */
  #unexplainedRemovals: Removal[] = []
  #sweepCount = 0

  constructor(context: CheckContext) {
    this.#context = context
  }

  onNotice(observer: ObservedPeer, notice: Notice): void {
    switch (notice.kind) {
      case 'peer:new': {
        const known = this.#reportedKeys.get(observer, notice.peer)
        if (known !== undefined && notice.incarnation < known.incarnation) {
          const expected = `incarnation ${known.incarnation} or later`
          this.#report('old incarnations stay away', observer, notice.peer, expected, `${notice.incarnation}`)
        }
        if (known?.incarnation === notice.incarnation) break
        this.#reset(observer, notice.peer, notice.incarnation)
        this.#acceptRemovals(observer, notice.peer)
        break
      }
      case 'peer:forgotten':
        this.#reportedKeys.delete(observer, notice.peer)
        this.#acceptRemovals(observer, notice.peer)
        break
      case 'set':
        this.#checkSet(observer, notice)
        break
      case 'delete':
      case 'expired':
        this.#checkRemoval(observer, notice.peer, notice.key)
    }
  }

  /**
   * Marks the removals of a peer's keys as valid. Called when that peer has a new incarnation or has been forgotten.
   */
  #acceptRemovals(observer: ObservedPeer, peer: string): void {
    this.#unexplainedRemovals = this.#unexplainedRemovals.filter(
      (one) => one.observer !== observer || one.peer !== peer,
    )
  }

  onSweep(up: readonly ObservedPeer[], watched: readonly ObservedPeer[]): void {
    this.#sweepCount++
    this.#reportUnexplainedRemovals()
    for (const observer of watched) {
      const owner = up[(observer.index + this.#sweepCount) % up.length] as ObservedPeer
      if (owner !== observer) this.#checkRemovedKeysAreGone(observer, owner)
    }
  }

  #checkSet(observer: ObservedPeer, { peer, key, value }: Extract<Notice, { kind: 'set' }>): void {
    const seen = this.#reportedKeys.get(observer, peer)
    const record = seen && this.#getRecord(observer, peer, seen)
    if (seen === undefined || record === undefined) return
    const writes = record.keys.get(key) ?? []
    const hash = fingerprint(value)
    const last = seen.orders.get(key) ?? -1
    const write = writes.find((candidate) => candidate.order > last && candidate.hash === hash)
    seen.arrivalsMs.set(key, this.#context.nowMs())
    if (write === undefined) {
      if (record.canAdopt && this.#context.truth.wasSet(key, hash)) return
      this.#reportUnexpectedValue(observer, peer, key, writes, hash, last)
    } else seen.orders.set(key, write.order)
    const reading = observer.read(peer, key)
    const version = reading?.version
    // Skip the version check if a later write in the same batch may have replaced the value, possibly with an identical
    // one.
    if (version === undefined || !bytesEqual(reading?.value, value)) return
    if (write !== undefined && writes.some((later) => later.order > write.order && later.hash === hash)) return
    if (version <= seen.version) {
      const expected = `a version after ${seen.version}`
      this.#report('callbacks in version order', observer, peer, expected, `${key} at ${version}`)
    }
    seen.version = version
  }

  #reportUnexpectedValue(
    o: ObservedPeer,
    peer: string,
    key: string,
    writes: Write[],
    hash: number,
    last: number,
  ): void {
    const earlier = writes.findLast((write) => write.hash === hash)
    if (earlier === undefined) {
      return this.#report('nothing made up', o, peer, `a value that was set for ${key}`, `hash ${hash}`)
    }
    const since = writes.filter(({ order }) => order > earlier.order && order <= last)
    const isDeleted = earlier.deadlineMs < Infinity || since.some((write) => write.hash === undefined)
    const invariant = isDeleted ? 'deleted stays deleted' : 'callbacks in version order'
    this.#report(invariant, o, peer, `what came after write ${last} of ${key}`, `write ${earlier.order}`)
  }

  #checkRemoval(observer: ObservedPeer, peer: string, key: string): void {
    const seen = this.#reportedKeys.get(observer, peer)
    const record = seen && this.#getRecord(observer, peer, seen)
    const writes = record?.keys.get(key)
    if (seen === undefined || writes === undefined) return
    // If the owner has restarted, any removal is valid, because a new incarnation removes the previous one's keys.
    if (record !== this.#context.truth.getLatestRecord(peer) || record?.canAdopt === true) return
    const last = seen.orders.get(key) ?? -1
    const nowMs = this.#context.nowMs()
    const end = writes.find(
      ({ order, hash, deadlineMs }) =>
        (order > last && hash === undefined) || (order >= last && deadlineMs <= nowMs + earlyExpiryToleranceMs),
    )
    if (end !== undefined) seen.orders.set(key, end.order)
    else this.#unexplainedRemovals.push({ observer, peer, key, atMs: nowMs })
  }

  /** Reports each key removal that wasn't followed in time by a `peer:new` or `peer:forgotten` event. */
  #reportUnexplainedRemovals(): void {
    const untilMs = this.#context.nowMs() - removalCauseTimeoutMs
    const recent = this.#unexplainedRemovals.findIndex(({ atMs }) => atMs >= untilMs)
    for (const removal of this.#unexplainedRemovals.splice(0, recent < 0 ? this.#unexplainedRemovals.length : recent)) {
      const { observer, peer, key, atMs } = removal
      this.#report('nothing made up', observer, peer, `${key} to be there`, `deleted or expired at ${atMs} ms`)
    }
  }

  /** Checks that a peer can no longer read keys that it knows to be deleted or expired. */
  #checkRemovedKeysAreGone(observer: ObservedPeer, owner: ObservedPeer): void {
    const seen = this.#reportedKeys.get(observer, owner.name)
    const record = seen && this.#context.truth.record(owner.name, seen.incarnation)
    if (seen === undefined || record === undefined || record.canAdopt) return
    for (const key of observer.keys(owner.name)) {
      const reading = observer.read(owner.name, key)
      if (reading === undefined) continue
      const last = seen.orders.get(key) ?? -1
      const hash = fingerprint(reading.value)
      const arrivalMs = seen.arrivalsMs.get(key)
      // The same value may have been written several times with different TTLs. This copy could come from any of those
      // writes that happened before it arrived.
      const writes = (record.keys.get(key) ?? []).filter(
        (write) => write.order >= last && write.hash === hash && write.atMs <= (arrivalMs ?? Infinity),
      )
      if (writes.length === 0) {
        this.#report('deleted stays deleted', observer, owner.name, `${key} as after write ${last}`, `hash ${hash}`)
      } else if (
        writes.every((write) => this.#latestExpiryMs(write, arrivalMs) + lateExpiryToleranceMs < this.#context.nowMs())
      ) {
        const endMs = writes.reduce((latest, { deadlineMs }) => Math.max(latest, deadlineMs), -Infinity)
        const expected = `${key} to be gone at ${endMs} ms`
        this.#report('deleted stays deleted', observer, owner.name, expected, 'it can be read')
      }
    }
  }

  /**
   * Returns the time by which a remote copy of a write must expire. If the simulator replayed a message after the
   * write, the copy may have arrived late with its full TTL remaining.
   */
  #latestExpiryMs({ atMs, deadlineMs }: Write, arrivalMs = atMs): number {
    return this.#context.truth.lastReplayAtMs < atMs ? deadlineMs : deadlineMs + arrivalMs - atMs
  }

  #reset(observer: ObservedPeer, peer: string, incarnation: number): void {
    this.#reportedKeys.set(observer, peer, { incarnation, orders: new Map(), arrivalsMs: new Map(), version: 0 })
  }

  #getRecord(observer: ObservedPeer, peer: string, seen: ReportedKeys): IncarnationRecord | undefined {
    const record = this.#context.truth.record(peer, seen.incarnation)
    if (record === undefined) {
      this.#report('nothing made up', observer, peer, 'an incarnation that was', `incarnation ${seen.incarnation}`)
    }
    return record
  }

  #report(invariant: string, observer: ObservedPeer, peer: string, expected: string, found: string): void {
    this.#context.report(invariant, [observer.name, peer], expected, found)
  }
}
