import { afterLong, type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import { RemoteError, type CallError, type Dispatcher } from '../../work/index.js'
import type { RequestSettings } from '../options.js'
import type { Failure, Order } from './order.js'
import type { PendingOrders } from './pending.js'
import { decodeOutcome, queuedName } from '../wire.js'

/** What {@link QueuedOrders} need from their mapper. */
export interface QueuedDeps {
  readonly clock: Clock
  readonly work: Dispatcher
  readonly pending: PendingOrders
  failed(order: Order, agent: string, failure: Failure): void
}

/** Sends the orders of a mapper through the durable queue. */
export class QueuedOrders {
  readonly #deps: QueuedDeps
  /** Orders that are awaiting an outcome, each with the controller that aborts the wait. */
  readonly #open = new Map<Order, AbortController>()

  constructor(deps: QueuedDeps) {
    this.#deps = deps
  }

  /** Any consumer may take a queued request, so a target or tags cannot be respected there. */
  canTake({ target, tags }: RequestSettings): boolean {
    return this.#deps.work.hasQueue && target === undefined && tags === undefined
  }

  /** @throws TelepathineError `ERR_OPTION` if a request cannot be persistent */
  check(settings: RequestSettings): void {
    if (this.canTake(settings)) return
    const example = 'new Mapper(peer, { queue: await openQueue(url) })'
    const rule = this.#deps.work.hasQueue ? 'with a target or tags' : `without a queue: ${example}`
    throw new TelepathineError('ERR_OPTION', `persistent must be false ${rule}`)
  }

  /** Stores an order, and passes its outcome to its job. Never rejects. */
  async add(order: Order): Promise<void> {
    const { clock, work, pending } = this.#deps
    const { job, request, settings, dueAt = Infinity } = order
    const leftMs = dueAt - clock.now()
    const controller = new AbortController()
    this.#open.set(order, controller)
    pending.setInTransit(job, true)
    const cancelTimer = afterLong(clock, leftMs, () => this.#fail(order, '', 'ERR_TIMEOUT', 'the timeout has expired'))
    // The timeout of the mapper ends only the wait for the outcome.
    const expires = settings.timeoutMs !== undefined && leftMs !== Infinity
    try {
      const options = expires ? { expiresAt: clock.wall() + leftMs } : {}
      const stored = await work.enqueue(queuedName(job.type), request, options)
      pending.setInTransit(job, false)
      if (!order.hasCallback && this.#open.has(order)) {
        job.addResult('', undefined)
        // Only a push that can expire needs a report of its outcome.
        if (!expires) return void this.#open.delete(order)
      }
      this.#answer(order, await work.outcome(stored, { timeout: Infinity, signal: controller.signal }))
    } catch (error) {
      const { code, peer = '', cause, message } = error as CallError
      if (code !== 'ERR_HANDLER') this.#fail(order, peer, code, message)
      else if (this.#open.delete(order)) job.addError(peer, cause as Error)
    } finally {
      cancelTimer()
    }
  }

  /** Ends all waits. Stored orders stay in the queue. */
  stop(): void {
    for (const order of this.#open.keys()) this.#fail(order, '', 'ERR_STOPPED', 'the mapper was stopped')
  }

  #answer(order: Order, stored: unknown): void {
    const outcome = decodeOutcome(stored)
    if (outcome === undefined) return this.#fail(order, '', 'ERR_VALUE', 'the outcome is invalid')
    if (!this.#open.delete(order)) return
    const { identity, result, error } = outcome
    if (error === undefined) return order.job.addResult(identity, result)
    const remote = { ...error, code: undefined, data: undefined, stack: undefined }
    order.job.addError(identity, new RemoteError(remote, identity))
  }

  /** A failed order may still be in the queue. A push that is known to be stored isn't reported as lost at shutdown. */
  #fail(order: Order, agent: string, code: Failure['code'], message: string): void {
    this.#open.get(order)?.abort()
    const isSafe = order.job.completed && code === 'ERR_STOPPED'
    if (this.#open.delete(order) && !isSafe) this.#deps.failed(order, agent, { code, message, maybeExecuted: true })
  }
}
