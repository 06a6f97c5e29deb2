import type { Clock } from '../../common/time/clock.js'
import type { Delivery } from '../../queue/engine.js'
import { QuarantineSlot } from '../../queue/quarantine.js'

/**
 * Holds one `QuarantineQueue` per process. The clock serves as the process's identity, because all peers in a process
 * share one clock, and each simulated process has its own.
 */
const queuesByClock = new WeakMap<Clock, QuarantineQueue>()

/**
 * Ensures that a process starts quarantined jobs (those suspected of crashing their workers) one at a time. Each engine
 * delivers only one at a time, but a process can have several queues open, and a delivered job can start late.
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

  /** Calls `proceed` once this job is allowed to start, which can happen synchronously. */
  enter(delivery: Delivery, proceed: () => void): void {
    this.#waiting.set(delivery, proceed)
    if (this.#slot.isFree) this.#startNext()
  }

  started(delivery: Delivery): void {
    this.#slot.startTimeout(delivery)
  }

  /** Removes a waiting or running job, so that the next one can start. */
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
