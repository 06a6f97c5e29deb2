import { outsideRequest } from '../common/async/context.js'

/**
 * Maximum number of files that are processed concurrently in a batch. For a small file, the main cost is waking a
 * thread pool thread for each file system call, and batching amortizes that cost.
 */
const batchSize = 32
/** Maximum total size of a batch's files, which bounds the memory and temporary disk space that it needs. */
const maxBatchBytes = 4 << 20

/**
 * Processes one name. It may reject only if `isBatched` is true, in which case the name is processed again on its own.
 * The failure could have been caused by the other files in the batch, which share file descriptors and size limits.
 */
type ProcessName = (name: string, isBatched: boolean) => Promise<void>

/**
 * Processes file names in order, one at a time, or in concurrent batches when there is a backlog. A name that is
 * already queued isn't added again, because the file's state is read only when processing starts. Bounded by the number
 * of names.
 */
export class FileNameQueue {
  readonly #queuedItems = new Set<string | (() => void)>()
  readonly #processName: ProcessName
  readonly #batchBytesOf: (name: string) => number
  #processingLoop: Promise<void> | undefined
  #closed = false

  /** @param batchBytesOf returns a file's size, or Infinity if it must be processed alone */
  constructor(processName: ProcessName, batchBytesOf: (name: string) => number = () => Infinity) {
    this.#processName = processName
    this.#batchBytesOf = batchBytesOf
  }

  /** Adds a name to the queue. */
  add(name: string): void {
    if (this.#closed) return
    this.#queuedItems.add(name)
    this.#processingLoop ??= outsideRequest(() => this.#run())
  }

  /** Whether a name is waiting in the queue. */
  has(name: string): boolean {
    return this.#queuedItems.has(name)
  }

  /** Resolves once the queue is empty and all processing has finished. */
  async idle(): Promise<void> {
    while (this.#processingLoop) await this.#processingLoop
  }

  /**
   * Resolves once the currently queued names have been processed. It doesn't wait for later ones, which could keep the
   * queue busy forever.
   */
  async flush(): Promise<void> {
    if (!this.#processingLoop) return
    await new Promise<void>((resolve) => this.#queuedItems.add(resolve))
  }

  /** Stops accepting names, and resolves once the queued ones have been processed. */
  async close(): Promise<void> {
    this.#closed = true
    await this.idle()
  }

  async #run(): Promise<void> {
    // Yield to the caller first, so that repeated calls to `add` are coalesced.
    await Promise.resolve()
    // There is no need to await `batch` after the loop, because the last names in a backlog are processed one at a
    // time.
    const batch = new Map<unknown, Promise<unknown>>()
    const failed: string[] = []
    let batchBytes = 0
    for (const name of this.#queuedItems) {
      const getBytes = () =>
        typeof name === 'string' && this.#queuedItems.size > batchSize ? this.#batchBytesOf(name) : Infinity
      if (batch.size > 0 && (batch.size === batchSize || batch.has(name) || batchBytes + getBytes() > maxBatchBytes)) {
        await Promise.all(batch.values())
        batch.clear()
        batchBytes = 0
        for (const each of failed.splice(0)) await this.#processName(each, false)
      }
      const bytes = getBytes()
      const isInBatch = bytes <= maxBatchBytes
      if (isInBatch) batchBytes += bytes
      this.#queuedItems.delete(name)
      if (typeof name !== 'string') name()
      else if (isInBatch)
        batch.set(
          name,
          this.#processName(name, true).catch(() => failed.push(name)),
        )
      else await this.#processName(name, false)
    }
    this.#processingLoop = undefined
  }
}
