import { deferred, raceTimeout } from '../../common/async/wait.js'
import { type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import type { Job } from './job.js'
import type { OutgoingRequest } from './outgoing-request.js'

/**
 * Limits on the number and total size of a mapper's pending requests. Once either is reached, the mapper rejects new
 * requests that might have to wait.
 */
const maxPendingRequests = 100_000
const maxPendingBytes = 2 ** 30

/**
 * A condition to wait for. `handed over` means that no request is still on its way to an agent or the queue, and
 * `complete` means that no request is pending at all.
 */
export type DrainCondition = 'handed over' | 'complete'

/** Tracks a mapper's requests and pushes whose jobs haven't completed. */
export class PendingRequests {
  readonly #clock: Clock
  /** The size of each request, in bytes. */
  readonly #requestSizes = new Map<Job, number>()
  /** Requests that are in transit to an agent or to the queue. Once they arrive, they run even if the mapper stops. */
  readonly #inTransit = new Set<Job>()
  readonly #waiters = new Set<{ readonly goal: DrainCondition; end(): void }>()
  #totalBytes = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get size(): number {
    return this.#requestSizes.size
  }

  /** @throws TelepathineError `ERR_OVERLOAD` */
  checkCapacity(): void {
    if (this.size < maxPendingRequests && this.#totalBytes < maxPendingBytes) return
    const rule = `a mapper holds at most ${maxPendingRequests} requests and pushes, totaling ${maxPendingBytes} bytes`
    const remedy = 'wait until mapper.pending is lower'
    throw new TelepathineError('ERR_OVERLOAD', `${rule}, got ${this.size} with ${this.#totalBytes}; ${remedy}`)
  }

  add({ job, request, isPush }: OutgoingRequest): void {
    const bytes = request instanceof Error ? 0 : request.bytes.length
    this.#requestSizes.set(job, bytes)
    this.#totalBytes += bytes
    this.setInTransit(job, isPush)
  }

  delete(job: Job): void {
    this.#totalBytes -= this.#requestSizes.get(job) ?? 0
    this.#requestSizes.delete(job)
    this.setInTransit(job, false)
  }

  setInTransit(job: Job, isInTransit: boolean): void {
    if (isInTransit) this.#inTransit.add(job)
    else this.#inTransit.delete(job)
    for (const wait of this.#waiters) if (this.hasReached(wait.goal)) wait.end()
  }

  hasReached(goal: DrainCondition): boolean {
    return (goal === 'complete' ? this.#requestSizes : this.#inTransit).size === 0
  }

  /** Resolves when the goal is reached, or after `ms`. */
  async waitUntil(goal: DrainCondition, ms: number): Promise<void> {
    const { promise, resolve: end } = deferred()
    const wait = { goal, end }
    this.#waiters.add(wait)
    await raceTimeout(this.#clock, ms, promise)
    this.#waiters.delete(wait)
  }

  releaseWaiters(): void {
    for (const wait of this.#waiters) wait.end()
  }
}
