import type { Random } from '../../../lib/common/pure/random.js'
import { Disk } from '../../../simulation/world/disk.js'
import { MinimumState } from './model.js'

/** A disk, and the data that is guaranteed to be on it for the processes that share it. */
export class DiskHost {
  readonly disk: Disk
  /** Everything that `flushShared()` or `stop()` has confirmed on this disk. */
  readonly confirmed = new MinimumState()
  /** The data that each dead process had confirmed. */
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
