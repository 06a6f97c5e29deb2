/**
 * Processes file names one at a time. A name that already waits is not added again, because the work reads the state of
 * the file when it starts. Bounded by the number of names.
 */
export class NameQueue {
  readonly #waiting = new Set<string | (() => void)>()
  readonly #work: (name: string) => Promise<void>
  #running: Promise<void> | undefined
  #closed = false

  /** @param work processes a name; must not reject */
  constructor(work: (name: string) => Promise<void>) {
    this.#work = work
  }

  /** Schedules a name. */
  add(name: string): void {
    if (this.#closed) return
    this.#waiting.add(name)
    this.#running ??= this.#run()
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
  async passed(): Promise<void> {
    if (!this.#running) return
    await new Promise<void>(resolve => this.#waiting.add(resolve))
  }

  /** Accepts no more names, and resolves when the waiting ones are done. */
  async close(): Promise<void> {
    this.#closed = true
    await this.idle()
  }

  async #run(): Promise<void> {
    // runs after the caller's code, so that repeated calls of `add` are merged
    await Promise.resolve()
    for (const name of this.#waiting) {
      this.#waiting.delete(name)
      if (typeof name === 'string') await this.#work(name)
      else name()
    }
    this.#running = undefined
  }
}
