import { VirtualEventQueue, type ScheduledEvent } from './queue.js'

/** The Unix time at which every run starts (2025-01-01). It is fixed so that the real date can't affect a run. */
const startTimeMs = 1_735_689_600_000

/** Virtual time. Each {@link step} jumps to the time of the next event, and runs it. */
export class VirtualTime {
  readonly #queue = new VirtualEventQueue()
  #nowUs = 0
  #steps = 0

  /** Microseconds since the start. Always an integer, so that rounding cannot change the order of events. */
  get nowUs(): number {
    return this.#nowUs
  }

  /** Milliseconds since the start. */
  get nowMs(): number {
    return this.#nowUs / 1_000
  }

  /** The virtual Unix time, in milliseconds. */
  get wallMs(): number {
    return startTimeMs + this.#nowUs / 1_000
  }

  /** Number of events that have run. */
  get steps(): number {
    return this.#steps
  }

  /** Number of events that are still scheduled. */
  get waiting(): number {
    return this.#queue.size
  }

  /** Schedules an event `delayUs` from now, rounded up to whole microseconds. */
  after(delayUs: number, event: ScheduledEvent): void {
    this.#queue.push(this.#nowUs + Math.max(0, Math.ceil(delayUs)), event)
  }

  /** Schedules an event at `atUs`, or immediately if that time has passed. */
  at(atUs: number, event: ScheduledEvent): void {
    this.#queue.push(Math.max(this.#nowUs, atUs), event)
  }

  /** Runs the next event if it is due by `untilUs`. Otherwise advances time to `untilUs` and returns false. */
  step(untilUs: number): boolean {
    const atUs = this.#queue.nextAtUs
    if (atUs > untilUs) {
      this.#nowUs = untilUs
      return false
    }
    this.#nowUs = atUs
    this.#steps++
    this.#queue.pop()?.run()
    return true
  }
}
