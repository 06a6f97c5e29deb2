import { Slices, type Steps } from '../pure/slices.js'
import type { Clock } from './clock.js'

/** Runs {@link Slices} by a clock, one in each turn of the event loop. It serves owners that have no tick. */
export class ClockedSlices {
  readonly #clock: Pick<Clock, 'soon'>
  readonly #stepsPerTurn: number
  readonly #slices = new Slices()
  #isScheduled = false

  constructor(clock: Pick<Clock, 'soon'>, stepsPerTurn: number) {
    this.#clock = clock
    this.#stepsPerTurn = stepsPerTurn
  }

  /** Runs a task after the earlier ones. It never begins within this call. */
  add(work: Steps | (() => void)): void {
    this.#slices.append(work)
    this.#schedule()
  }

  /** Adds a task with one step for each item. */
  addEach<T>(items: Iterable<T>, act: (item: T) => void): void {
    this.add(stepsOf(items, act))
  }

  /** Resolves in a later turn, after the earlier tasks. */
  next(): Promise<void> {
    return new Promise((resolve) => this.add(resolve))
  }

  /** Runs an asynchronous step for each item. The first slice begins at once, each other when the last has ended. */
  async map<T, R>(items: readonly T[], act: (item: T) => Promise<R>): Promise<R[]> {
    const results: R[] = []
    for (let at = 0; at < items.length; at += this.#stepsPerTurn) {
      // Without this wait, steps that need no I/O would all run in one turn and block the event loop.
      if (at > 0) await this.next()
      results.push(...(await Promise.all(items.slice(at, at + this.#stepsPerTurn).map(act))))
    }
    return results
  }

  #schedule(): void {
    if (this.#isScheduled || this.#slices.isIdle) return
    this.#isScheduled = true
    this.#clock.soon(() => {
      this.#isScheduled = false
      this.#slices.run(this.#stepsPerTurn)
      this.#schedule()
    })
  }
}

function* stepsOf<T>(items: Iterable<T>, act: (item: T) => void): Steps {
  for (const item of items) {
    act(item)
    yield
  }
}
