import type { Check, CheckContext, ObservedPeer } from './checker.js'
import type { MissingDataFinder } from './agreement.js'
import { PeerPairMap } from './pairs.js'

/**
 * How long a value may stay readable after it expires. Messages carry the remaining TTL, so a delayed message extends
 * the value's life.
 */
const lateExpiryToleranceMs = 60_000

/** One write to a shared map. */
export interface MapWrite {
  readonly key: string
  /** Identifies the value. Deletions have an ID too. */
  readonly id: number
  readonly isDeletion: boolean
  /**
   * The write's timestamp. The write with the highest timestamp wins, and ties go to a deletion, then to the longer
   * value, then to the higher value.
   */
  readonly stamp: number
  readonly bytes: number
  /** When the value expires, in virtual milliseconds, or Infinity if it never does. */
  readonly deadlineMs: number
}

/** A peer's view of a key: the ID of its value, if any, and the timestamp of the latest known write. */
export interface MapReading {
  readonly id: number | undefined
  /** The timestamp of the latest write that the peer knows of, or 0 if there is none. */
  readonly stamp: number
}

/** Reads a peer's view of a key. Returns undefined if the peer has left and no longer knows the other peers. */
export type MapReader = (observer: ObservedPeer, key: string) => MapReading | undefined

interface SeenWrite {
  readonly write: MapWrite
  /** Whether the peer has found the key to be deleted or expired since it read this write. */
  readonly isGone: boolean
}

/**
 * Checks every peer's shared maps after each step. A peer may only read values that were written, must never go back to
 * an older or deleted value, and must not lose a value without a reason.
 */
export class SharedMapsCheck implements Check {
  /**
   * How many times a peer lost a value because a different value with the same timestamp expired. This is a known
   * issue, so it isn't reported as a violation.
   */
  equalStampLosses = 0
  readonly #context: CheckContext
  readonly #read: MapReader
  readonly #writes = new Map<string, MapWrite[]>()
  readonly #byId = new Map<number, MapWrite>()
  /** The latest write that each peer has read, by key. */
  readonly #seen = new PeerPairMap<SeenWrite>()

  constructor(context: CheckContext, read: MapReader) {
    this.#context = context
    this.#read = read
  }

  /** Records a write, and checks that it wins over every write that the writer had seen. */
  recordWrite(writer: ObservedPeer, write: MapWrite): void {
    const { key, id } = write
    const known = this.#seen.get(writer, key)?.write
    if (known !== undefined && compareWrites(write, known) <= 0) {
      this.#report('a later write wins', writer, key, `a stamp above ${known.stamp}`, String(write.stamp))
    }
    this.#byId.set(id, write)
    const writes = this.#writes.get(key)
    if (writes === undefined) this.#writes.set(key, [write])
    else writes.push(write)
    this.#seen.set(writer, key, { write, isGone: write.isDeletion })
    this.onStep(writer)
  }

  onStep(observer: ObservedPeer): void {
    for (const key of this.#writes.keys()) this.#check(observer, key)
  }

  /**
   * Captures the writes that a peer currently sees, and returns a function that checks whether another peer sees the
   * same writes or later ones. Values with a TTL are exempt, because they may expire before they arrive.
   */
  snapshot(peer: ObservedPeer): MissingDataFinder {
    const writes = [...this.#writes.keys()].flatMap((key) => this.#seen.get(peer, key)?.write ?? [])
    return (observer) => {
      for (const write of writes) {
        const seen = this.#seen.get(observer, write.key)?.write
        if (write.deadlineMs !== Infinity || (seen !== undefined && seen.stamp >= write.stamp)) continue
        return { expected: `${write.key}: write ${write.id}`, found: `write ${seen?.id}` }
      }
      return undefined
    }
  }

  #check(observer: ObservedPeer, key: string): void {
    const reading = this.#read(observer, key)
    if (reading === undefined) return
    const { id, stamp } = reading
    const seen = this.#seen.get(observer, key)
    if (id === undefined) return this.#checkMissingValue(observer, key, stamp, seen)
    const write = this.#byId.get(id)
    if (write === undefined) {
      return this.#report('nothing made up', observer, key, 'a value that was written', String(id))
    }
    const sinceLast = seen === undefined ? 1 : compareWrites(write, seen.write)
    if (sinceLast < 0 || (sinceLast === 0 && seen?.isGone === true)) {
      const expected = `nothing before write ${seen?.write.id}`
      this.#report('deleted and replaced values stay away', observer, key, expected, `write ${id}`)
    }
    if (write.deadlineMs + lateExpiryToleranceMs < this.#context.nowMs()) {
      this.#report('expired values stay away', observer, key, `no value from ${write.deadlineMs} ms on`, `write ${id}`)
    }
    if (sinceLast > 0) this.#seen.set(observer, key, { write, isGone: false })
  }

  /** Checks that a key only lacks a value if its latest write is a deletion or has expired. */
  #checkMissingValue(observer: ObservedPeer, key: string, stamp: number, seen: SeenWrite | undefined): void {
    if (seen !== undefined && seen.isGone && (stamp === 0 || stamp === seen.write.stamp)) return
    if (seen === undefined && stamp === 0) return
    const nowMs = this.#context.nowMs()
    const ends = this.#writes
      .get(key)
      ?.filter((write) => write.stamp === stamp && (write.isDeletion || write.deadlineMs <= nowMs + 1))
    const end = ends?.find((write) => seen === undefined || compareWrites(write, seen.write) >= 0) ?? ends?.[0]
    if (end === undefined) {
      this.#report('nothing is lost', observer, key, `write ${seen?.write.id}, or a later end`, `no value at ${stamp}`)
    } else if (seen !== undefined && compareWrites(end, seen.write) < 0) {
      // This is a timestamp tie. A deletion would have won it, so `end` must be a value that expired.
      if (end.stamp === seen.write.stamp) {
        this.equalStampLosses++
        return this.#seen.set(observer, key, { write: seen.write, isGone: true })
      }
      this.#report('a later write wins', observer, key, `write ${seen.write.id}`, `the earlier end ${end.id}`)
    }
    const last = end ?? seen?.write
    if (last !== undefined) this.#seen.set(observer, key, { write: last, isGone: true })
  }

  #report(invariant: string, observer: ObservedPeer, key: string, expected: string, found: string): void {
    this.#context.report(invariant, [observer.name], `${key}: ${expected}`, found)
  }
}

function compareWrites(a: MapWrite, b: MapWrite): number {
  return a.stamp - b.stamp || Number(a.isDeletion) - Number(b.isDeletion) || a.bytes - b.bytes || a.id - b.id
}
