/**
 * A delta skips replaced entries, so a reader that never catches up would never receive a key that is rewritten
 * constantly. Sending that key's current value early would break the order of updates. Instead, such a reader is
 * occasionally sent the rest of the log as it was at one version.
 */
import type { Entry } from './entry.js'
import type { Timer } from './expiry.js'

/** A reader that is still behind after this many passes gets a snapshot. A first copy gets it after one. */
export const plainPasses = 4

/** Counts a reader's passes since it last caught up. A pass ends at the version that the log had when it started. */
export class Passes {
  count = 0
  /** Whether the log was last pulled from a 2.0.0 peer, which can't send snapshots. */
  hasOldSource = false
  #end = 0

  /** Records that the reader has reached `version` of a log, or of a snapshot, that ends at `latest`. */
  update(version: number, latest: number): void {
    if (version >= latest) this.count = this.#end = 0
    else if (version >= this.#end) [this.count, this.#end] = [this.count + 1, latest]
  }
}

/** One reader's view of a log up to a fixed version. Stores only the entries that are replaced before they are sent. */
export class Snapshot {
  readonly version: number
  readonly eventCountField: number
  /** The version up to which the snapshot has been sent. */
  position: number
  /** Discards the snapshot if its reader stops using it. */
  timer: Timer | undefined
  /** A binary heap, with the lowest version first. */
  readonly #replaced: Entry[] = []
  /** The entries that the latest iterator has removed from the heap. The last one may not have fit in its message. */
  readonly #taken: Entry[] = []

  constructor(position: number, version: number, eventCountField: number) {
    this.position = position
    this.version = version
    this.eventCountField = eventCountField
  }

  /** Keeps an entry that is being replaced, if it has yet to be sent. */
  keep(entry: Entry): void {
    if (entry.version <= this.position || entry.version > this.version) return
    const heap = this.#replaced
    let at = heap.length
    for (; at > 0 && versionAt(heap, (at - 1) >> 1) > entry.version; at = (at - 1) >> 1)
      heap[at] = heap[(at - 1) >> 1] as Entry
    heap[at] = entry
  }

  /** Merges the replaced entries into an iterator function over the current entries after `position`. */
  merge(nextCurrent: () => Entry | undefined): () => Entry | undefined {
    for (const entry of this.#taken.splice(0)) this.keep(entry)
    let current = nextCurrent()
    return () => {
      if (versionAt(this.#replaced, 0) < (current?.version ?? Infinity)) return this.#take()
      const entry = current
      current = nextCurrent()
      return entry
    }
  }

  #take(): Entry {
    const heap = this.#replaced
    const [first, last] = [heap[0] as Entry, heap.pop() as Entry]
    for (let at = 0, child; at < heap.length; at = child) {
      child = 2 * at + (versionAt(heap, 2 * at + 2) < versionAt(heap, 2 * at + 1) ? 2 : 1)
      if (versionAt(heap, child) > last.version) child = heap.length
      heap[at] = heap[child] ?? last
    }
    this.#taken.push(first)
    return first
  }
}

function versionAt(heap: readonly Entry[], at: number): number {
  return heap[at]?.version ?? Infinity
}
