import type { Clock } from '../../common/time/clock.js'

const stepsPerTurn = 200

/** Spreads many small steps over turns of the event loop, in order. */
export class Pacer {
  readonly #clock: Clock
  /** Each does one step, and returns whether it has more. */
  #tasks: (() => boolean)[] = []
  /** The oldest tasks, in reverse order. */
  #next: (() => boolean)[] = []
  #isScheduled = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(step: () => void): void {
    this.#tasks.push(() => {
      step()
      return false
    })
    this.#schedule()
  }

  addEach<T>(items: Iterator<T>, step: (item: T) => void): void {
    this.#tasks.push(() => {
      const next = items.next()
      if (next.done !== true) step(next.value)
      return next.done !== true
    })
    this.#schedule()
  }

  #schedule(): void {
    if (this.#isScheduled || this.#tasks.length + this.#next.length === 0) return
    this.#isScheduled = true
    this.#clock.soon(() => {
      this.#isScheduled = false
      if (this.#next.length === 0) [this.#next, this.#tasks] = [this.#tasks.reverse(), []]
      for (let i = 0; i < stepsPerTurn; i++) if (this.#next.at(-1)?.() === false) this.#next.pop()
      this.#schedule()
    })
  }
}
