import { retryIntervalMs } from './backlog.js'

/** The default capacity of an agent on an older release, which doesn't advertise its capacity. */
const defaultCapacity = 1_280

/**
 * Estimates how many outstanding requests an agent will accept from this mapper. Other mappers use an unknown part of
 * the agent's capacity, so the estimate is adaptive: each rejection lowers it, and each acceptance raises it.
 */
export class CapacityEstimate {
  /**
   * The agent's advertised limit on running and waiting requests. Undefined for an agent on an older release, which
   * also doesn't report the outcome of pushes.
   */
  capacity: number | undefined
  #limit = Infinity
  #lastSentAt = -Infinity

  /**
   * Whether to send another request while `outstanding` requests are in flight. An agent that is estimated to be full
   * still gets one request every `retryIntervalMs`, to detect when it has capacity again.
   */
  hasCapacity(outstanding: number, now: number): boolean {
    if (outstanding >= (this.capacity ?? defaultCapacity)) return false
    return outstanding < this.#limit || now - this.#lastSentAt >= retryIntervalMs
  }

  recordSent(now: number): void {
    this.#lastSentAt = now
  }

  recordAccepted(outstanding: number): void {
    this.#limit = Math.max(this.#limit, outstanding) + 1
  }

  recordRejected(outstanding: number): void {
    this.#limit = outstanding
  }
}
