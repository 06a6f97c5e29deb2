import type { BorrowedBytes } from '../common/pure/borrowed.js'
import { writeTimestamp, readTimestamp, ticksPerMs } from '../gossip/tables/record.js'

/**
 * Every value starts with a timestamp (its stamp) from a hybrid logical clock. That clock follows the wall clock, but
 * stays ahead of the stamps that the writer has seen, except those that are 24 hours or more in the future. Comparing
 * two encoded values byte by byte therefore shows which is newer. All peers compare in the same way, so they converge
 * on one value (see `believe`).
 */

/** Size of a timestamp in bytes. It is a 53-bit big-endian integer. */
export const stampBytes = 7

/**
 * The maximum clock skew. Remote timestamps that are more than 24 hours ahead of the wall clock don't advance this
 * clock, so that one machine with a wrong time can't affect every peer.
 */
const maxSkewTicks = 24 * 3_600_000 * ticksPerMs

/**
 * The largest timestamp taken from the wall clock, which is reached in 2109. The other half of the 53-bit range is left
 * for logical increments.
 */
const maxWallClockTimestamp = 2 ** 52
/**
 * Timestamps up to this value are reserved for values written with a shared map's `setDefault`, so that any ordinary
 * write overrides them. The range has one timestamp for each millisecond until 2109.
 */
const maxSetDefaultTimestamp = maxWallClockTimestamp / ticksPerMs

/** One peer's hybrid logical clock. */
export class HybridLogicalClock {
  readonly #wallClock: () => number
  #lastTimestamp = 0
  /**
   * Remote timestamps below this value skip the clock skew check, because they are at most a millisecond later than a
   * timestamp that has already passed the check.
   */
  #skewCheckedUntil = 0

  /** @param wall returns the Unix time in milliseconds, which can jump */
  constructor(wall: () => number) {
    this.#wallClock = wall
  }

  /**
   * Writes a new timestamp at the start of `bytes`. The timestamp is later than the clock's previous one, and later
   * than `known`, which is the timestamp of the value being replaced. `known` never advances the clock itself.
   */
  write(bytes: BorrowedBytes, known = 0): void {
    writeTimestamp(bytes, Math.max(this.#nextTimestamp(), known + 1))
  }

  /**
   * Returns the next timestamp for an ordinary write to a shared table. The result is always above the range reserved
   * for `setDefault`, even if the machine's wall clock has been reset to 1970.
   */
  nextTableTimestamp(): number {
    const stamp = this.#nextTimestamp()
    return Math.max(stamp, maxSetDefaultTimestamp + Math.ceil(stamp / 2))
  }

  /**
   * Returns the timestamp for a shared map's `setDefault` write. These timestamps decrease over time, so the earliest
   * such write wins.
   */
  stampForDefault(): number {
    return Math.max(1, maxSetDefaultTimestamp - Math.max(0, Math.floor(this.#wallClock())))
  }

  #nextTimestamp(): number {
    const wall = Math.min(maxWallClockTimestamp, Math.floor(this.#wallClock() * ticksPerMs))
    return (this.#lastTimestamp = Math.max(this.#lastTimestamp + 1, wall))
  }

  /** Advances the clock to the timestamp of a value from another peer, unless it exceeds the maximum clock skew. */
  observe(bytes: Uint8Array): void {
    const stamp = (writeTimeMs(bytes) ?? 0) * ticksPerMs
    if (stamp <= this.#lastTimestamp) return
    if (stamp >= this.#skewCheckedUntil) {
      if (stamp >= this.#wallClock() * ticksPerMs + maxSkewTicks) return
      this.#skewCheckedUntil = stamp + ticksPerMs
    }
    this.#lastTimestamp = stamp
  }
}

/**
 * Returns when a value was set, as Unix time in milliseconds on its writer's clock, or undefined if it has no
 * timestamp.
 */
export function writeTimeMs(value: Uint8Array): number | undefined {
  return value.length < stampBytes ? undefined : readTimestamp(value) / ticksPerMs
}

/** Whether the first value was set later than the second. All peers break ties in the same way. */
export function isLater(value: Uint8Array, other: Uint8Array): boolean {
  return Buffer.compare(value, other) > 0
}

/** Whether two encoded values are equal except for their timestamps. */
export function isSameValue(value: Uint8Array, other: Uint8Array): boolean {
  return Buffer.compare(value.subarray(stampBytes), other.subarray(stampBytes)) === 0
}
