import type { Random } from '../../../lib/common/pure/random.js'
import { Disk } from '../../../simulation/world/disk.js'
import { MinimumState } from './model.js'

/** A disk, and what the processes that share it have been promised. */
export class DiskHost {
  readonly disk: Disk
  /** Everything that `flushShared()` or `stop()` has confirmed on this disk. */
  readonly confirmed = new MinimumState()
  /** What each dead process had confirmed. */
  readonly orphans: { readonly diedAt: number; readonly confirmed: MinimumState }[] = []
  #fullUntil = -Infinity

  constructor(random: Random) {
    this.disk = new Disk(random)
  }

  setFull(isFull: boolean, now: number): void {
    this.disk.isFull = isFull
    this.#fullUntil = isFull ? Infinity : Math.min(this.#fullUntil, now)
  }

  wasFullSince(at: number): boolean {
    return this.#fullUntil >= at
  }
}
