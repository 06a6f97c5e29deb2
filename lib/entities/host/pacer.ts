import type { Clock } from '../../common/time/clock.js'

const tasksPerTurn = 200

/** Spreads many small tasks over turns of the event loop, in order. */
export class Pacer {
  readonly #clock: Clock
  #tasks: (() => void)[] = []
  /** The oldest tasks, in reverse order. */
  #next: (() => void)[] = []
  #isScheduled = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(task: () => void): void {
    this.#tasks.push(task)
    this.#schedule()
  }

  #schedule(): void {
    if (this.#isScheduled || this.#tasks.length + this.#next.length === 0) return
    this.#isScheduled = true
    this.#clock.soon(() => {
      this.#isScheduled = false
      if (this.#next.length === 0) [this.#next, this.#tasks] = [this.#tasks.reverse(), []]
      for (let i = 0; i < tasksPerTurn; i++) this.#next.pop()?.()
      this.#schedule()
    })
  }
}
