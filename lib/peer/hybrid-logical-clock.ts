import type { BorrowedBytes } from '../common/pure/borrowed.js'
import { writeTimestamp, readTimestamp } from '../gossip/tables/record.js'

/**
 * Every value begins with the time at which it was set. The stamp is a hybrid logical clock: it follows the wall clock
 * and exceeds every stamp that its writer has seen. Of two encoded values the greater one, compared byte by byte, is
 * the later one. All peers compare alike, so they settle on one value (see `believe`).
 */

/** Size of a stamp: 53 bits, big-endian, in 7 bytes. */
export const stampBytes = 7

/** Steps in a millisecond. So many values can be stamped in it without running ahead of the clock. */
const ticksPerMs = 1_024
/** A stamp further ahead of the wall clock than 24 hours is ignored, so that one wrong clock cannot advance all. */
const maxSkewTicks = 24 * 3_600_000 * ticksPerMs

/** Latest time that a stamp takes from the wall clock, in the year 2109. So many later writes still have a stamp. */
const maxWallStamp = 2 ** 52
/** The stamps up to this one are those of defaults in shared maps: one for each millisecond until 2109. */
const maxDefaultStamp = maxWallStamp / ticksPerMs

/** One peer's hybrid logical clock. */
export class HybridLogicalClock {
  readonly #wall: () => number
  #last = 0
  /** Stamps below this are at most a millisecond after one that was compared with the wall clock. */
  #checkedUntil = 0

  /** @param wall Unix time in milliseconds; may jump */
  constructor(wall: () => number) {
    this.#wall = wall
  }

  /**
   * Writes a stamp into the first bytes: later than all stamps written or seen before, and than `known`, the stamp of
   * the value that this one replaces. However far ahead that is, it does not advance the clock.
   */
  write(bytes: BorrowedBytes, known = 0): void {
    writeTimestamp(bytes, Math.max(this.#next(), known + 1))
  }

  /** The next stamp for a shared table. It exceeds those of defaults, also on a machine whose clock starts in 1970. */
  nextShared(): number {
    const stamp = this.#next()
    return Math.max(stamp, maxDefaultStamp + Math.ceil(stamp / 2))
  }

  /** The stamp for a default in a shared map. It falls with time, so the earliest default wins. */
  stampForDefault(): number {
    return Math.max(1, maxDefaultStamp - Math.max(0, Math.floor(this.#wall())))
  }

  #next(): number {
    const wall = Math.min(maxWallStamp, Math.floor(this.#wall() * ticksPerMs))
    return (this.#last = Math.max(this.#last + 1, wall))
  }

  /** Advances the clock to a stamp of another peer. */
  observe(bytes: Uint8Array): void {
    const stamp = (writeTimeMs(bytes) ?? 0) * ticksPerMs
    if (stamp <= this.#last) return
    if (stamp >= this.#checkedUntil) {
      if (stamp >= this.#wall() * ticksPerMs + maxSkewTicks) return
      this.#checkedUntil = stamp + ticksPerMs
    }
    this.#last = stamp
  }
}

/** When a value was set, by its writer's clock: unix time in milliseconds; undefined without a stamp. */
export function writeTimeMs(value: Uint8Array): number | undefined {
  return value.length < stampBytes ? undefined : readTimestamp(value) / ticksPerMs
}

/** Whether the first value was set later than the second. Equal times are decided alike on all peers. */
export function isLater(value: Uint8Array, other: Uint8Array): boolean {
  return Buffer.compare(value, other) > 0
}

/** Whether two values are equal except for their stamps. */
export function isSameValue(value: Uint8Array, other: Uint8Array): boolean {
  return Buffer.compare(value.subarray(stampBytes), other.subarray(stampBytes)) === 0
}
