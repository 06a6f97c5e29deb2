import { Slices, type Steps } from '../pure/slices.js'
import type { Clock } from './clock.js'

/**
 * Runs large tasks in time slices (see {@link Slices}), scheduling one slice per event loop iteration. Use it in
 * components that have no periodic tick from which to call `Slices.run`.
 */
export class ClockedSlices {
  readonly #clock: Pick<Clock, 'soon'>
  readonly #stepsPerSlice: number
  readonly #slices = new Slices()
  #isScheduled = false

  constructor(clock: Pick<Clock, 'soon'>, stepsPerSlice: number) {
    this.#clock = clock
    this.#stepsPerSlice = stepsPerSlice
  }

  /** Queues a task behind the earlier ones. It never starts synchronously. */
  add(work: Steps | (() => void)): void {
    this.#slices.append(work)
    this.#schedule()
  }

  /** Adds a task with one step for each item. */
  addEach<T>(items: Iterable<T>, callback: (item: T) => void): void {
    this.add(toSteps(items, callback))
  }

  /** Resolves in a later event loop iteration, after the earlier tasks have finished. */
  next(): Promise<void> {
    return new Promise((resolve) => this.add(resolve))
  }

  /**
   * Maps items with an async callback, in concurrent batches. The first batch starts immediately, and each later one
   * starts after the previous one has finished.
   */
  async map<T, R>(items: readonly T[], callback: (item: T) => Promise<R>): Promise<R[]> {
    const results: R[] = []
    for (let at = 0; at < items.length; at += this.#stepsPerSlice) {
      // Without this wait, callbacks that need no I/O would all run in one iteration and block the event loop.
      if (at > 0) await this.next()
      results.push(...(await Promise.all(items.slice(at, at + this.#stepsPerSlice).map(callback))))
    }
    return results
  }

  #schedule(): void {
    if (this.#isScheduled || this.#slices.isIdle) return
    this.#isScheduled = true
    this.#clock.soon(() => {
      this.#isScheduled = false
      this.#slices.run(this.#stepsPerSlice)
      this.#schedule()
    })
  }
}

function* toSteps<T>(items: Iterable<T>, callback: (item: T) => void): Steps {
  for (const item of items) {
    callback(item)
    yield
  }
}
