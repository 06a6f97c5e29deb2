import { outsideRequest } from '../common/async/context.js'

/** Names in a batch. Most of the cost of a small file is to wake a thread for each call, and a batch shares that. */
const batchSize = 32

/**
 * Processes file names in order: one at a time, or in batches during a backlog. A name that already waits is not added
 * again, because the work reads the state of the file when it starts. Bounded by the number of names.
 */
export class FileNameQueue {
  readonly #waiting = new Set<string | (() => void)>()
  readonly #process: (name: string) => Promise<void>
  readonly #mayOverlap: (name: string) => boolean
  #running: Promise<void> | undefined
  #closed = false

  /**
   * @param work processes a name; must not reject
   * @param mayOverlap whether a name may be part of a batch
   */
  constructor(processName: (name: string) => Promise<void>, mayOverlap: (name: string) => boolean = () => false) {
    this.#process = processName
    this.#mayOverlap = mayOverlap
  }

  /** Schedules a name. */
  add(name: string): void {
    if (this.#closed) return
    this.#waiting.add(name)
    this.#running ??= outsideRequest(() => this.#run())
  }

  /** Whether a name waits. */
  has(name: string): boolean {
    return this.#waiting.has(name)
  }

  /** Resolves when the queue is empty and the work is done. */
  async idle(): Promise<void> {
    while (this.#running) await this.#running
  }

  /** Resolves when the names that wait now are done. Later ones may keep the queue busy for ever. */
  async flush(): Promise<void> {
    if (!this.#running) return
    await new Promise<void>((resolve) => this.#waiting.add(resolve))
  }

  /** Accepts no more names, and resolves when the waiting ones are done. */
  async close(): Promise<void> {
    this.#closed = true
    await this.idle()
  }

  async #run(): Promise<void> {
    // runs after the caller's code, so that repeated calls of `add` are merged
    await Promise.resolve()
    // the last names of a backlog run alone, so no batch outlasts the loop
    const batch = new Map<unknown, Promise<void>>()
    for (const name of this.#waiting) {
      const canBatch = () => typeof name === 'string' && this.#waiting.size > batchSize && this.#mayOverlap(name)
      if (batch.size > 0 && (batch.size === batchSize || batch.has(name) || !canBatch())) {
        await Promise.all(batch.values())
        batch.clear()
      }
      const isInBatch = canBatch()
      this.#waiting.delete(name)
      if (typeof name !== 'string') name()
      else if (isInBatch) batch.set(name, this.#process(name))
      else await this.#process(name)
    }
    this.#running = undefined
  }
}
