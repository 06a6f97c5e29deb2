import type { Random } from '../../../lib/common/pure/random.js'
import { Disk } from '../../../simulation/world/disk.js'
import { MinimumState } from './model.js'

/** A simulated disk that several processes can share, and the data that is guaranteed to be saved on it. */
export class DiskHost {
  readonly disk: Disk
  /** All the data that a resolved `flushShared()` or `stop()` call has confirmed as saved on this disk. */
  readonly confirmed = new MinimumState()
  /** For each dead process, when it died and the data that it had confirmed as saved. */
  readonly deadProcessData: { readonly diedAt: number; readonly confirmed: MinimumState }[] = []
  /** A power failure can zero part of an unsynced write, which the next peer can't distinguish from lost data. */
  hasLostPower = false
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
