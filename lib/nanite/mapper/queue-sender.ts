import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import { RemoteError, type CallError, type Dispatcher } from '../../work/index.js'
import type { RequestSettings } from '../options.js'
import type { DeliveryFailure, OutgoingRequest } from './outgoing-request.js'
import type { PendingRequests } from './pending.js'
import { decodeOutcome, queueJobName } from '../wire.js'

/** The dependencies that a mapper provides to its {@link QueueSender}. */
export interface QueueSenderDeps {
  readonly clock: Clock
  readonly work: Dispatcher
  readonly pending: PendingRequests
  onFailure(outgoing: OutgoingRequest, agent: string, failure: DeliveryFailure): void
}

/** Sends a mapper's requests through the durable queue. */
export class QueueSender {
  readonly #deps: QueueSenderDeps
  /**
   * The requests that are waiting for their queued job to finish, each mapped to an `AbortController` that stops
   * waiting.
   */
  readonly #awaitingOutcome = new Map<OutgoingRequest, AbortController>()

  constructor(deps: QueueSenderDeps) {
    this.#deps = deps
  }

  /** Whether a request can be queued. Any consumer can pick it up, so the queue can't honor a target or tags. */
  canEnqueue({ target, tags }: RequestSettings): boolean {
    return this.#deps.work.hasQueue && target === undefined && tags === undefined
  }

  /** @throws TelepathineError `ERR_OPTION` if the request can't be persistent */
  checkPersistent(settings: RequestSettings): void {
    if (this.canEnqueue(settings)) return
    const example = 'new Mapper(peer, { queue: await openQueue(url) })'
    const rule = this.#deps.work.hasQueue ? 'with a target or tags' : `without a queue: ${example}`
    throw new TelepathineError('ERR_OPTION', `persistent must be false ${rule}`)
  }

  /** Enqueues a request, and passes its outcome to its job. Never rejects. */
  async add(outgoing: OutgoingRequest): Promise<void> {
    const { clock, work, pending } = this.#deps
    const { job, request, settings, dueAt = Infinity } = outgoing
    const remainingMs = dueAt - clock.now()
    const controller = new AbortController()
    this.#awaitingOutcome.set(outgoing, controller)
    pending.setInTransit(job, true)
    const cancelTimer = setLongTimeout(clock, remainingMs, () =>
      this.#failRequest(outgoing, '', 'ERR_TIMEOUT', 'the timeout has expired'),
    )
    // The stored job expires only if the request has its own `timeout` option. The mapper's default timeout just limits
    // how long the mapper waits for the outcome.
    const expires = settings.timeoutMs !== undefined && remainingMs !== Infinity
    try {
      const options = expires ? { expiresAt: clock.wall() + remainingMs } : {}
      const stored = await work.enqueue(queueJobName(job.type), request, options)
      pending.setInTransit(job, false)
      if (!outgoing.hasCallback && this.#awaitingOutcome.has(outgoing)) {
        job.addResult('', undefined)
        // If there is no callback, keep waiting for the outcome only if the job can expire, because an expired job must
        // be reported as lost.
        if (!expires) return void this.#awaitingOutcome.delete(outgoing)
      }
      this.#handleOutcome(outgoing, await work.outcome(stored, { timeout: Infinity, signal: controller.signal }))
    } catch (error) {
      const { code, peer = '', cause, message } = error as CallError
      if (code !== 'ERR_HANDLER') this.#failRequest(outgoing, peer, code, message)
      else if (this.#awaitingOutcome.delete(outgoing)) job.addError(peer, cause as Error)
    } finally {
      cancelTimer()
    }
  }

  /** Stops waiting for outcomes. Stored requests remain in the queue. */
  stop(): void {
    for (const outgoing of this.#awaitingOutcome.keys())
      this.#failRequest(outgoing, '', 'ERR_STOPPED', 'the mapper was stopped')
  }

  #handleOutcome(outgoing: OutgoingRequest, stored: unknown): void {
    const outcome = decodeOutcome(stored)
    if (outcome === undefined) return this.#failRequest(outgoing, '', 'ERR_VALUE', 'the outcome is invalid')
    if (!this.#awaitingOutcome.delete(outgoing)) return
    const { identity, result, error } = outcome
    if (error === undefined) return outgoing.job.addResult(identity, result)
    const remote = { ...error, code: undefined, data: undefined, stack: undefined }
    outgoing.job.addError(identity, new RemoteError(remote, identity))
  }

  /**
   * Stops waiting for a request's outcome, and reports a failure with `maybeExecuted` set, because the request may
   * still run from the queue. If the mapper is stopping, no failure is reported for a push that is known to be stored.
   */
  #failRequest(outgoing: OutgoingRequest, agent: string, code: DeliveryFailure['code'], message: string): void {
    this.#awaitingOutcome.get(outgoing)?.abort()
    const isSafe = outgoing.job.completed && code === 'ERR_STOPPED'
    if (this.#awaitingOutcome.delete(outgoing) && !isSafe)
      this.#deps.onFailure(outgoing, agent, { code, message, maybeExecuted: true })
  }
}
