/**
 * A reader gets a snapshot if it is still behind after this many passes. Fewer would keep hot keys fresher, but slow
 * down recovery, because a replaced value uses the link without making its key current.
 */
const maxPassesWithoutSnapshot = 4

/**
 * Counts the passes that a reader has made over a log since it last caught up. A pass ends at the version that the log
 * had when the pass started.
 */
export class Passes {
  #started = 0
  #end = 0

  /** Whether the reader has been behind for so long that it should be sent a snapshot; see `snapshot.ts`. */
  get needsSnapshot(): boolean {
    return this.finished >= maxPassesWithoutSnapshot
  }

  get finished(): number {
    return Math.max(0, this.#started - 1)
  }

  /** Records that the reader has reached `version` of a log, or of a snapshot, that ends at `latest`. */
  update(version: number, latest: number): void {
    if (version >= latest) this.#started = this.#end = 0
    else if (version >= this.#end) {
      this.#started++
      this.#end = latest
    }
  }
}
