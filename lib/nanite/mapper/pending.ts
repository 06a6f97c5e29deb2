import { deferred, within } from '../../common/async/wait.js'
import { type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import type { Job } from './job.js'
import type { Order } from './order.js'

/** Number and size of the pending orders at which a mapper refuses those that may have to wait. */
const ordersMax = 100_000
const bytesMax = 2 ** 30

/** `handed over`: no order is in transit. `complete`: none is pending. */
export type Goal = 'handed over' | 'complete'

/** The orders of a mapper whose jobs are not complete. */
export class PendingOrders {
  readonly #clock: Clock
  /** The size of each request, in bytes. */
  readonly #sizes = new Map<Job, number>()
  /** Orders on their way to an agent or the queue, which will run them without the mapper. */
  readonly #inTransit = new Set<Job>()
  readonly #waits = new Set<{ readonly goal: Goal; end(): void }>()
  #bytes = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get size(): number {
    return this.#sizes.size
  }

  /** @throws TelepathineError `ERR_OVERLOAD` */
  checkRoom(): void {
    if (this.size < ordersMax && this.#bytes < bytesMax) return
    const rule = `a mapper holds at most ${ordersMax} requests and pushes, totaling ${bytesMax} bytes`
    const remedy = 'wait until mapper.pending is lower'
    throw new TelepathineError('ERR_OVERLOAD', `${rule}, got ${this.size} with ${this.#bytes}; ${remedy}`)
  }

  add({ job, request, isPush }: Order): void {
    const bytes = request instanceof Error ? 0 : request.bytes.length
    this.#sizes.set(job, bytes)
    this.#bytes += bytes
    this.setInTransit(job, isPush)
  }

  delete(job: Job): void {
    this.#bytes -= this.#sizes.get(job) ?? 0
    this.#sizes.delete(job)
    this.setInTransit(job, false)
  }

  setInTransit(job: Job, isInTransit: boolean): void {
    if (isInTransit) this.#inTransit.add(job)
    else this.#inTransit.delete(job)
    for (const wait of this.#waits) if (this.are(wait.goal)) wait.end()
  }

  are(goal: Goal): boolean {
    return (goal === 'complete' ? this.#sizes : this.#inTransit).size === 0
  }

  /** Resolves when the goal is reached, or after `ms`. */
  async until(goal: Goal, ms: number): Promise<void> {
    const { promise, resolve: end } = deferred()
    const wait = { goal, end }
    this.#waits.add(wait)
    await within(this.#clock, ms, promise)
    this.#waits.delete(wait)
  }

  endWaits(): void {
    for (const wait of this.#waits) wait.end()
  }
}
