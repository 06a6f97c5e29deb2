import type { Clock } from '../../common/time/clock.js'
import type { Delivery } from '../../queue/engine.js'
import { QuarantineSlot } from '../../queue/quarantine.js'

/** The peers of one process share a clock, and each simulated process has its own. */
const queuesByClock = new WeakMap<Clock, QuarantineQueue>()

/**
 * Lets the quarantined jobs of a process begin one at a time. An engine delivers only one at a time, but a process may
 * have several queues open, and a delivered job may begin late.
 */
export class QuarantineQueue {
  readonly #slot: QuarantineSlot<Delivery>
  readonly #waiting = new Map<Delivery, () => void>()

  static of(clock: Clock): QuarantineQueue {
    let queue = queuesByClock.get(clock)
    if (queue === undefined) queuesByClock.set(clock, (queue = new QuarantineQueue(clock)))
    return queue
  }

  private constructor(clock: Clock) {
    this.#slot = new QuarantineSlot(clock, () => this.#startNext())
  }

  /** Calls `proceed` when it is this job's turn, perhaps at once. */
  enter(delivery: Delivery, proceed: () => void): void {
    this.#waiting.set(delivery, proceed)
    if (this.#slot.isFree) this.#startNext()
  }

  started(delivery: Delivery): void {
    this.#slot.startTimeout(delivery)
  }

  /** Ends the wait or the turn of a job. */
  leave(delivery: Delivery): void {
    this.#waiting.delete(delivery)
    this.#slot.release(delivery)
  }

  #startNext(): void {
    const [next] = this.#waiting
    if (next === undefined) return
    const [delivery, proceed] = next
    this.#waiting.delete(delivery)
    this.#slot.acquire(delivery)
    proceed()
  }
}
