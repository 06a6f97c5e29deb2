import { retryIntervalMs } from './backlog.js'

/** What an agent of a release without a capacity in its advert holds by default. */
const defaultCapacity = 1_280

/**
 * Estimates how many requests of one mapper an agent can hold. Other mappers share the agent, so a refusal lowers the
 * estimate, and each acceptance raises it again.
 */
export class CapacityEstimate {
  /** Requests that the agent holds at most, running and waiting; undefined if it does not confirm pushes. */
  capacity: number | undefined
  #limit = Infinity
  #lastSentAt = -Infinity

  /** Whether to send another request, while `outstanding` are under way. A full agent is tried now and then. */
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
