import { retryMs } from './backlog.js'

/** What an agent of a release without a capacity in its advert holds by default. */
const capacityDefault = 1_280

/**
 * Estimates how many requests of one mapper an agent can hold. Other mappers share the agent, so a refusal lowers the
 * estimate, and each acceptance raises it again.
 */
export class Room {
  /** Requests that the agent holds at most, running and waiting; undefined if it does not confirm pushes. */
  capacity: number | undefined
  #limit = Infinity
  #triedAt = -Infinity

  /** Whether to send another request, while `outstanding` are under way. A full agent is tried now and then. */
  isFree(outstanding: number, now: number): boolean {
    if (outstanding >= (this.capacity ?? capacityDefault)) return false
    return outstanding < this.#limit || now - this.#triedAt >= retryMs
  }

  sent(now: number): void {
    this.#triedAt = now
  }

  accepted(outstanding: number): void {
    this.#limit = Math.max(this.#limit, outstanding) + 1
  }

  refused(outstanding: number): void {
    this.#limit = outstanding
  }
}
