import { Slices, type Steps } from '../pure/slices.js'
import type { Clock } from './clock.js'

/** Runs {@link Slices} by a clock, one in each turn of the event loop. It serves owners that have no tick. */
export class ClockedSlices {
  readonly #clock: Pick<Clock, 'soon'>
  readonly #stepsPerSlice: number
  readonly #slices = new Slices()
  #isScheduled = false

  constructor(clock: Pick<Clock, 'soon'>, stepsPerSlice: number) {
    this.#clock = clock
    this.#stepsPerSlice = stepsPerSlice
  }

  /** Runs a task after the earlier ones. It never begins within this call. */
  add(work: Steps | (() => void)): void {
    this.#slices.append(work)
    this.#schedule()
  }

  /** Adds a task with one step for each item. */
  addEach<T>(items: Iterable<T>, callback: (item: T) => void): void {
    this.add(toSteps(items, callback))
  }

  /** Resolves in a later turn, after the earlier tasks. */
  next(): Promise<void> {
    return new Promise((resolve) => this.add(resolve))
  }

  /** Runs an asynchronous step for each item. The first slice begins at once, each other when the last has ended. */
  async map<T, R>(items: readonly T[], callback: (item: T) => Promise<R>): Promise<R[]> {
    const results: R[] = []
    for (let at = 0; at < items.length; at += this.#stepsPerSlice) {
      // Without this wait, steps that need no I/O would all run in one turn and block the event loop.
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
