/**
 * A delta skips replaced entries, so a reader that never catches up would never receive a key that is rewritten
 * constantly. Sending that key's current value early would break the order of updates. Instead, such a reader is
 * occasionally sent a snapshot, which is the rest of the log as it was at one version.
 */
import type { Entry } from './entry.js'
import type { Expiry, Timer } from './expiry.js'
import type { LogPosition } from './resync.js'
import { detachValue } from './value-heap.js'

/** Other transfers would skip the hot keys, so they are held back for this long after each batch of a snapshot. */
export const snapshotBatchTimeoutMs = 5_000

interface SnapshotSource extends LogPosition {
  readonly eventSequence: number
  /** Whether the log has every key that its owner had at `maxVersion`. */
  readonly isConsistent: boolean
  sign(): void
}

/** The snapshots of one log that are being sent, at most one per reader. */
export class Snapshots {
  readonly #log: SnapshotSource
  readonly #expiry: Expiry
  readonly #idleTimeoutMs: number
  readonly #open = new Map<string, { readonly snapshot: Snapshot; readonly timer: Timer }>()

  constructor(log: SnapshotSource, expiry: Expiry, idleTimeoutMs: number) {
    this.#log = log
    this.#expiry = expiry
    this.#idleTimeoutMs = idleTimeoutMs
  }

  /**
   * Returns a reader's snapshot, and starts one unless the reader continues where it stopped. A snapshot is also
   * replaced once a later tombstone has been collected, because nothing might then delete a value that it has kept.
   */
  open(reader: string, from: number, now: number): Snapshot {
    let snapshot = this.#open.get(reader)?.snapshot
    this.#close(reader)
    if (snapshot?.position !== from || from === snapshot.version || this.#log.gcVersion > snapshot.version)
      snapshot = new Snapshot(from)
    const timer = this.#expiry.add({ expire: () => this.#close(reader) }, now + this.#idleTimeoutMs)
    this.#open.set(reader, { snapshot, timer })
    this.freeze()
    return snapshot
  }

  /**
   * Gives the new snapshots the log's current version. A replica that is itself behind lacks the hot keys too, so its
   * snapshots wait until it has caught up, or has received a snapshot.
   */
  freeze(): void {
    if (!this.#log.isConsistent) return
    this.#log.sign()
    for (const { snapshot } of this.#open.values()) {
      if (snapshot.isFrozen) continue
      snapshot.version = this.#log.maxVersion
      snapshot.eventSequence = this.#log.eventSequence
    }
  }

  /** Called with an entry that is about to be replaced. */
  keep(entry: Entry): void {
    for (const { snapshot } of this.#open.values()) snapshot.keep(entry)
  }

  clear(): void {
    for (const reader of this.#open.keys()) this.#close(reader)
  }

  #close(reader: string): void {
    const timer = this.#open.get(reader)?.timer
    if (timer !== undefined) this.#expiry.cancel(timer)
    this.#open.delete(reader)
  }
}

/** One reader's view of a log. Stores only the entries that are replaced before they are sent. */
export class Snapshot {
  /** The last version in the snapshot, once it is frozen. */
  version = Infinity
  eventSequence = 0
  /** The version up to which the snapshot has been sent. */
  position: number
  /** A binary heap, with the lowest version first. */
  readonly #replaced: Entry[] = []
  /** The entries that the latest iterator has removed from the heap. The last ones may not have fit in its message. */
  readonly #taken: Entry[] = []

  constructor(position: number) {
    this.position = position
  }

  get isFrozen(): boolean {
    return this.version !== Infinity
  }

  /** Keeps an entry that is being replaced, if it has yet to be sent. */
  keep(entry: Entry): void {
    if (!this.isFrozen || entry.version <= this.position || entry.version > this.version) return
    detachValue(entry)
    pushToHeap(this.#replaced, entry)
  }

  /** Merges the replaced entries into an iterator function over the current entries after `position`. */
  merge(nextCurrent: () => Entry | undefined): () => Entry | undefined {
    for (const entry of this.#taken.splice(0)) this.keep(entry)
    let current = nextCurrent()
    return () => {
      if (versionAt(this.#replaced, 0) < (current?.version ?? Infinity)) {
        this.#taken.push(popFromHeap(this.#replaced))
        return this.#taken.at(-1)
      }
      const entry = current
      current = nextCurrent()
      return entry
    }
  }
}

function pushToHeap(heap: Entry[], entry: Entry): void {
  let at = heap.length
  while (at > 0 && versionAt(heap, (at - 1) >> 1) > entry.version) {
    heap[at] = heap[(at - 1) >> 1] as Entry
    at = (at - 1) >> 1
  }
  heap[at] = entry
}

function popFromHeap(heap: Entry[]): Entry {
  const first = heap[0] as Entry
  const last = heap.pop() as Entry
  for (let at = 0; at < heap.length;) {
    const child = 2 * at + (versionAt(heap, 2 * at + 2) < versionAt(heap, 2 * at + 1) ? 2 : 1)
    const hasLowerChild = versionAt(heap, child) < last.version
    heap[at] = hasLowerChild ? (heap[child] as Entry) : last
    if (!hasLowerChild) break
    at = child
  }
  return first
}

function versionAt(heap: readonly Entry[], at: number): number {
  return heap[at]?.version ?? Infinity
}
