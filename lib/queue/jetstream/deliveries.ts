import type { Msg, MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { retry } from '../../common/async/retry.js'
import { refSystemTimers, every } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { computeAttempt } from '../attempts.js'
import { encodeDeadLetter } from '../dead-letter.js'
import type {
  CancelListener,
  AttemptCounting,
  Delivery,
  EngineConsumer,
  EngineRecords,
  JobDependencies,
  DependencyReadiness,
} from '../engine.js'
import { isSuccess, recheckDelayMs } from '../dependencies.js'
import { StreamConsumer } from './consumer.js'
import { PossibleRedeliveries } from './possible-redeliveries.js'
import type { Leases } from './leases.js'
import { type StreamClient, onlyIfFirst, requestTimeoutMs } from './messages.js'
import { msToNanos } from './puller.js'
import type { StreamJobControls } from './job-controls.js'
import { ackWaitMs, encodeName, type QueueStreams } from './streams.js'
import type { StreamDependencies } from './waits.js'

const log = createDebug('telepathine:queue')

/** How many times per `ackWaitMs` the acknowledgment deadline of a held job is extended. */
const extensionsPerAckWait = 4
/** Delay before checking a received job again after the server failed to respond. */
const retryDelayMs = 100
/** How many recent cancellations to remember, because their jobs may still be in transit to this process. */
const maxRememberedCancellations = 1_000
/** The acknowledgment message, encoded once because every job needs it. */
const ackPayload = Buffer.from('+ACK')

interface StreamDelivery extends Delivery {
  /** The NATS reply subject, to which the job's acknowledgment is sent. */
  readonly reply: string
  readonly sequence: number
  /** How many times the server has delivered the job. */
  readonly deliveryCount: number
  /** When the job was stored, on the server's clock. */
  readonly storedAt: number
  /** When the job arrived in this process, as a `performance.now()` time. */
  readonly receivedAt: number
  consumer: StreamConsumer
  /**
   * How far the delivery has progressed:
   *
   * - `examined`: the initial checks are running.
   * - `passing`: the job is waiting for the pause state and rate limit to allow it to start.
   * - `delivered`: the dispatcher has the job.
   */
  stage: 'examined' | 'passing' | 'delivered'
  /** Whether the job is being requeued, in which case it can no longer start. */
  isRequeuing: boolean
  attempt: number
  isPossibleRedelivery: boolean
  hasPermit: boolean
  isCancelled: boolean
  /** The result of checking the job's dependencies before it was handed to the dispatcher. */
  readiness: DependencyReadiness | undefined
  /**
   * Whether this delivery is recorded on the server as not having used an attempt. If so, the job doesn't lose an
   * attempt if this process dies before starting it.
   */
  isParked: boolean
  /**
   * Resolves when the latest write of `uncountedRequeues` and `lastFailedAttempt` to the server has completed.
   * Undefined if they have never been saved for this job.
   */
  countsSaved: Promise<unknown> | undefined
  /** How many times the job was requeued without using an attempt. */
  uncountedRequeues: number
  /** The number of the last attempt that failed, or 0 if none has. */
  lastFailedAttempt: number
}

type JobHeaders = Partial<Record<'Due' | 'Keyed' | 'Revived' | 'Waits', string>>

export interface StreamDeliveriesDeps {
  readonly nc: NatsConnection
  readonly messages: StreamClient
  readonly streams: QueueStreams
  readonly leases: Leases
  readonly rules: StreamJobControls
  readonly records: EngineRecords
  readonly waits: StreamDependencies
  /** Looks up the outcome of a finished job or a dead letter. */
  readonly outcome: (token: string) => Promise<Uint8Array | undefined>
}

/**
 * Manages this process's consumers and the jobs that they hold. The methods are documented in `Engine` and
 * `EngineControl`.
 */
export class StreamDeliveries {
  readonly possibleRedeliveries = new PossibleRedeliveries()
  readonly cancelListeners = new Set<CancelListener>()
  readonly #deps: StreamDeliveriesDeps
  readonly #streamClient: StreamClient
  readonly #consumers = new Set<StreamConsumer>()
  /** The most recently cancelled jobs, keyed by token and sequence number. */
  readonly #recentCancellations = new Map<string, true>()
  readonly #heldJobs = new Map<number, StreamDelivery>()
  readonly #stopExtendingDeadlines = every(refSystemTimers, ackWaitMs / extensionsPerAckWait, () =>
    this.#extendAckDeadlines(),
  )
  #lastId = 0

  constructor(deps: StreamDeliveriesDeps) {
    const { nc, messages } = deps
    this.#deps = deps
    this.#streamClient = messages
    nc.subscribe(messages.subject('cancelled'), { callback: (_, notice) => this.#onCancelled(notice.string()) })
  }

  async consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    const name = await this.#deps.streams.consumer(service)
    const where = `${this.#streamClient.streamName('jobs')}.${name}`
    const rules = await this.#deps.rules.current()
    // Jobs still held by a stopped consumer count toward the new consumer's concurrency limit.
    const running = [...this.#heldJobs.values()].filter(
      (held) => held.service === service && held.stage === 'delivered' && held.consumer.isStopped,
    )
    const consumer: StreamConsumer = new StreamConsumer(
      {
        service,
        rules: this.#deps.rules,
        records: this.#deps.records,
        pull: {
          nc: this.#deps.nc,
          subject: `$JS.API.CONSUMER.MSG.NEXT.${where}`,
          receive: (message) => void this.#onMessage(message, service, consumer, deliver),
          restore: () => {
            this.#deps.streams.clearConsumerCache()
            return this.#deps.streams.consumer(service)
          },
        },
        // Older servers miscount the deliveries of a requeued job if the only pull requests that they have are
        // cancelled ones. Requesting the consumer's info makes the server discard the cancelled requests.
        flush: async () => {
          if (!this.#streamClient.isClosed)
            await settledWithin(refSystemTimers, requestTimeoutMs, [
              this.#deps.nc.request(`$JS.API.CONSUMER.INFO.${where}`),
            ])
        },
      },
      rules,
      concurrency - running.length,
    )
    for (const delivery of running) delivery.consumer = consumer
    this.#consumers.add(consumer)
    return {
      stop: async () => {
        await consumer.stop()
        this.#consumers.delete(consumer)
      },
    }
  }

  async isCurrent({ id }: Delivery): Promise<boolean> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return false
    if ((await this.#isInStream(delivery)) && !delivery.isCancelled) return true
    this.#removeJob(delivery)
    return false
  }

  async finish({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return
    const { token } = delivery
    if (!(await this.#shouldSkipOutcome(delivery)))
      await this.#streamClient.publish(['outcome', token], outcome, {}, onlyIfFirst)
    if (!isSuccess(outcome)) await this.#deps.waits.propagateFailure(delivery)
    this.#removeJob(delivery)
  }

  async requeue({ id }: Delivery, delayMs: number, counting: AttemptCounting): Promise<void> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return
    if (delivery.isCancelled) return this.#removeJob(delivery)
    delivery.isRequeuing = true
    if (counting === 'counted') delivery.lastFailedAttempt = delivery.attempt
    // Save the attempt count in a separate stream. The server's own count treats every delivery as an attempt, and may
    // be lost if the server is killed.
    await this.#saveRequeueCounts(delivery, { isParked: counting === 'uncounted' })
    this.#sendAckOrNak(delivery, `-NAK {"delay":${msToNanos(delayMs)}}`)
    // If the NAK is lost, the server redelivers the job after `ackWaitMs`.
    await settledWithin(refSystemTimers, requestTimeoutMs, [this.#deps.nc.flush()])
  }

  async bury({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return
    const { token } = delivery
    const isFinal = async (): Promise<boolean> =>
      (await this.#streamClient.last('outcomes', 'outcome', token)) !== undefined
    if (!(await this.#shouldSkipOutcome(delivery)) && !(await isFinal())) {
      const subject = ['dead', encodeName(delivery.service), delivery.token]
      const headers = { Job: String(delivery.sequence) }
      const sequence = await this.#streamClient.publish(subject, encodeDeadLetter(outcome, delivery.bytes), headers)
      // If the job was cancelled in the meantime, remove the dead letter again.
      if (await isFinal()) await this.#streamClient.remove('dead', sequence)
    }
    this.#removeJob(delivery)
  }

  /** Called when the connection is lost. The server might redeliver this process's jobs to other processes. */
  onDisconnect(): void {
    // The server might be restarting, and would then forget who received its jobs. Jobs that arrive from now on must
    // wait until it is known whether they predate a restart.
    this.possibleRedeliveries.onDisconnect()
    // Treat jobs that haven't reached the dispatcher as possible redeliveries. The server might also deliver such a job
    // to another peer, and the dispatcher can't tell that peer about a job that it hasn't seen.
    for (const delivery of this.#heldJobs.values()) delivery.isPossibleRedelivery ||= delivery.stage !== 'delivered'
  }

  onReconnect(): void {
    for (const consumer of this.#consumers) void consumer.renew()
    this.#extendAckDeadlines()
  }

  /** Stops all consumers and requeues all held jobs. */
  async close(): Promise<void> {
    this.#stopExtendingDeadlines()
    await Promise.all([...this.#consumers].map((consumer) => consumer.stop()))
    for (const { id, reply } of this.#heldJobs.values()) {
      this.#streamClient.send(reply, '-NAK')
      this.#deps.leases.delete(id)
    }
  }

  // ---- one delivery

  /**
   * Records a received job as held, and runs the checks that precede its delivery. The checks are retried until the
   * server responds. Never rejects.
   */
  async #onMessage(
    message: Msg,
    service: string,
    consumer: StreamConsumer,
    deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { subject, reply = '', data } = message
    const { deliveryCount, sequence, storedAt } = parseAckSubject(reply)
    const token = subject.slice(subject.lastIndexOf('.') + 1)
    const headers = parseJobHeaders(message.headers)
    const id = ++this.#lastId
    const delivery: StreamDelivery = {
      id,
      token,
      service,
      bytes: data,
      attempt: deliveryCount,
      isPossibleRedelivery: deliveryCount > 1,
      reply,
      sequence,
      deliveryCount,
      storedAt,
      consumer,
      stage: 'examined',
      hasPermit: false,
      readiness: undefined,
      isParked: false,
      isCancelled: this.#recentCancellations.size > 0 && this.#recentCancellations.has(`${token} ${sequence}`),
      uncountedRequeues: 0,
      lastFailedAttempt: 0,
      countsSaved: undefined,
      isRequeuing: false,
      receivedAt: performance.now(),
    }
    this.#heldJobs.set(id, delivery)
    consumer.onReceived(id)
    this.#deps.leases.add(id, reply, this.#heldJobs.size)
    const examine = (): Promise<void> =>
      this.#heldJobs.has(id) && !this.#streamClient.isClosed
        ? this.#deliverIfReady(delivery, headers, deliver)
        : Promise.resolve()
    await retry(examine, {
      timers: refSystemTimers,
      delayMs: retryDelayMs,
      onError: (error) => log('%s: %O', subject, error),
    })
  }

  /** Passes a job to its consumer, unless it is delayed, finished, paused, rate limited or waiting for other jobs. */
  async #deliverIfReady(
    delivery: StreamDelivery,
    headers: JobHeaders,
    deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { id, token, service, bytes, sequence, consumer } = delivery
    delivery.isPossibleRedelivery ||= sequence <= (await this.possibleRedeliveries.lastSequence)
    // Don't reload the requeue counts once this delivery has saved them, as may be the case when this method is
    // retried. The saved counts may already include this delivery.
    if (delivery.isPossibleRedelivery && delivery.countsSaved === undefined) await this.#loadRequeueCounts(delivery)
    const dueAt = Number(headers.Due ?? 0)
    if (dueAt > Date.now()) return this.requeue(delivery, dueAt - Date.now(), 'uncounted')
    if (headers.Revived !== undefined) await this.#removeOldDeadLetter(token, Number(headers.Revived))
    // Check for an outcome again, because an earlier job with the same idempotency key may have finished just after
    // `add` checked.
    const mayBeDone = headers.Keyed === '1' || headers.Revived !== undefined
    if (mayBeDone && (await this.#deps.outcome(token)) !== undefined) {
      await this.#deps.waits.propagateFailure(delivery)
      return this.#removeJob(delivery)
    }
    if (headers.Waits !== undefined && (await this.#requeueIfBlocked(delivery, Number(headers.Waits)))) return
    if (!consumer.isUnrestricted && !delivery.isCancelled && !(await this.#waitUntilAllowed(delivery))) return
    if (delivery.isCancelled) return this.#removeJob(delivery)
    const attempt = computeAttempt(delivery.deliveryCount, delivery.uncountedRequeues, delivery.lastFailedAttempt)
    delivery.attempt = attempt
    delivery.stage = 'delivered'
    consumer.onDelivered(id)
    deliver({
      id,
      token,
      service,
      bytes,
      attempt,
      isPossibleRedelivery: delivery.isPossibleRedelivery,
      hasPermit: delivery.hasPermit,
    })
  }

  /** Requeues a job if it must wait for its dependencies. Resolves to whether it was requeued. */
  async #requeueIfBlocked(delivery: StreamDelivery, expiresAt: number): Promise<boolean> {
    const { readiness, wasWaiting } = await this.#deps.waits.check(delivery)
    const uncountedRequeues = delivery.uncountedRequeues
    // If the job was still waiting for its dependencies, it has never started. None of its earlier deliveries then uses
    // an attempt, even if a process died while checking the dependencies.
    if (wasWaiting) delivery.uncountedRequeues = delivery.deliveryCount - 1
    const remainingMs = expiresAt - Date.now()
    if (readiness === 'waits' && remainingMs > 0) {
      await this.requeue(
        delivery,
        Math.min(nextRecheckDelayMs(delivery, delivery.receivedAt), remainingMs),
        'uncounted',
      )
      return true
    }
    delivery.readiness = readiness
    if (delivery.uncountedRequeues !== uncountedRequeues) await this.#saveRequeueCounts(delivery, { isParked: false })
    return false
  }

  /**
   * Waits until the pause state and rate limit allow a job to start, or requeues it if they don't. Resolves to whether
   * it can start.
   */
  async #waitUntilAllowed(delivery: StreamDelivery): Promise<boolean> {
    const park = (): void =>
      void this.#saveRequeueCounts(delivery, { isParked: true }).catch((error: unknown) => log('%O', error))
    delivery.stage = 'passing'
    const since = performance.now()
    const admission = await delivery.consumer.admit(delivery.id, park)
    // After a long wait, treat the job as a possible redelivery. If the extensions of its acknowledgment deadline were
    // lost, the server may have redelivered it to another peer. That peer wouldn't have learned that the job is held
    // here, because this peer's dispatcher doesn't have it yet.
    delivery.isPossibleRedelivery ||= performance.now() - since > ackWaitMs / 2
    delivery.hasPermit = admission === 'paced'
    if (admission === 'back') await this.requeue(delivery, 0, 'uncounted')
    else if (delivery.isParked) await this.#saveRequeueCounts(delivery, { isParked: false })
    return admission !== 'back' && this.#heldJobs.has(delivery.id)
  }

  async park({ id }: Delivery): Promise<void> {
    const delivery = this.#heldJobs.get(id)
    delivery?.consumer.onParked(id)
    if (delivery !== undefined) await this.#saveRequeueCounts(delivery, { isParked: true })
  }

  async begin({ id }: Delivery): Promise<boolean> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return false
    const isAllowed = (await delivery.consumer.mayStartParked(delivery.hasPermit)) && !delivery.isRequeuing
    if (isAllowed) await this.#saveRequeueCounts(delivery, { isParked: false })
    const mayStart = isAllowed && !delivery.isCancelled
    if (mayStart) delivery.consumer.onStarted(id)
    else await this.requeue(delivery, 0, 'uncounted')
    return mayStart
  }

  async refund({ id }: Delivery): Promise<void> {
    const delivery = this.#heldJobs.get(id)
    if (delivery?.hasPermit !== true) return
    delivery.hasPermit = false
    await delivery.consumer.refund()
  }

  async readiness({ id }: Delivery, { tokens }: JobDependencies): Promise<DependencyReadiness> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return 'waits'
    const since = performance.now()
    // Link the job to its dependencies if that hasn't been done yet, as for a retried dead letter or a job that was
    // stored without links.
    if (delivery.readiness === undefined) await this.#deps.waits.link(delivery, tokens)
    const readiness = delivery.readiness ?? (await this.#deps.waits.check(delivery)).readiness
    if (readiness !== 'waits' && !delivery.isCancelled) return readiness
    await this.refund(delivery)
    await this.requeue(delivery, nextRecheckDelayMs(delivery, since), 'uncounted')
    return 'waits'
  }

  /**
   * Handles a notification that a job was cancelled.
   *
   * @param notice the job's token and sequence number, separated by a space
   */
  #onCancelled(notice: string): void {
    dropOldest(this.#recentCancellations.set(notice, true), maxRememberedCancellations)
    const [token, sequence] = notice.split(' ')
    for (const delivery of this.#heldJobs.values()) {
      if (delivery.token !== token || delivery.sequence !== Number(sequence)) continue
      delivery.isCancelled = true
      if (delivery.stage === 'passing') this.#removeJob(delivery)
      if (delivery.stage !== 'delivered') continue
      for (const listener of this.cancelListeners) listener({ id: delivery.id, token: delivery.token })
    }
  }

  /**
   * Removes the old dead letter of a retried job, in case `revive` was interrupted before doing so. Otherwise, the dead
   * letter would be treated as the job's outcome.
   */
  async #removeOldDeadLetter(token: string, letterSequence: number): Promise<void> {
    const letter = await this.#streamClient.last('dead', 'dead', '*', token)
    if (letter?.seq === letterSequence) await this.#streamClient.remove('dead', letterSequence)
  }

  /** Whether the stream still has this job, which means that no process has acknowledged it. */
  async #isInStream({ service, token, sequence }: StreamDelivery): Promise<boolean> {
    const last = await this.#streamClient.last('jobs', 'job', encodeName(service), token)
    return last?.seq === sequence
  }

  /**
   * Whether to skip storing an outcome for a delivery. It is skipped if the job was cancelled, or if the job is a
   * possible redelivery that has left the stream or already has an outcome. Otherwise, a second outcome could be stored
   * alongside a dead letter. That outcome would remain after the dead letter is retried, and the retried job would be
   * treated as done.
   */
  async #shouldSkipOutcome(delivery: StreamDelivery): Promise<boolean> {
    if (delivery.isCancelled || !delivery.isPossibleRedelivery) return delivery.isCancelled
    return !(await this.#isInStream(delivery)) || (await this.#deps.outcome(delivery.token)) !== undefined
  }

  /** Acknowledges a job, which removes it from the stream, and deletes its saved requeue counts. */
  #removeJob(delivery: StreamDelivery): void {
    this.#sendAckOrNak(delivery, ackPayload)
    void delivery.countsSaved?.then(() => this.purgeRequeueCounts(delivery.sequence))
  }

  #sendAckOrNak({ id, reply, consumer, stage }: StreamDelivery, how: string | Uint8Array): void {
    this.#streamClient.send(reply, how)
    if (!this.#heldJobs.delete(id)) return
    this.#deps.leases.delete(id)
    consumer.onReleased(id, stage !== 'examined')
  }

  /**
   * Saves the job's `uncountedRequeues` and `lastFailedAttempt` on the server. Each save waits for the previous one, to
   * keep them in order. With `isParked`, the current delivery is also recorded as not using an attempt.
   */
  async #saveRequeueCounts(delivery: StreamDelivery, { isParked }: { readonly isParked: boolean }): Promise<void> {
    const { sequence, uncountedRequeues, lastFailedAttempt, countsSaved } = delivery
    const bytes = Buffer.from(`${uncountedRequeues + (isParked ? 1 : 0)} ${lastFailedAttempt}`)
    const store = (): Promise<number> => this.#streamClient.publish(['hops', String(sequence)], bytes)
    const stored = countsSaved === undefined ? store() : countsSaved.then(store)
    delivery.countsSaved = stored.catch(() => undefined)
    // Set the flag before the write completes, because a write that fails may still have been stored.
    delivery.isParked = true
    await stored
    delivery.isParked = isParked
  }

  purgeRequeueCounts(sequence: number): void {
    const filter = this.#streamClient.subject('hops', String(sequence))
    this.#streamClient.purge('hops', filter).catch((error: unknown) => log('%s: %O', filter, error))
  }

  async #loadRequeueCounts(delivery: StreamDelivery): Promise<void> {
    const stored = await this.#streamClient.last('hops', 'hops', String(delivery.sequence))
    if (stored === undefined) return
    const [uncountedRequeues = 0, lastFailedAttempt = 0] = new TextDecoder().decode(stored.data).split(' ').map(Number)
    Object.assign(delivery, { uncountedRequeues, lastFailedAttempt, countsSaved: Promise.resolve() })
  }

  #extendAckDeadlines(): void {
    for (const { reply } of this.#heldJobs.values()) this.#streamClient.send(reply, '+WPI')
  }
}

/** Reads the job headers in one pass, because the client copies all header names on every lookup. */
function parseJobHeaders(headers: MsgHdrs | undefined): JobHeaders {
  const found: JobHeaders = {}
  for (const [name, [value = '']] of headers ?? []) {
    if (name === 'Due' || name === 'Keyed' || name === 'Revived' || name === 'Waits') found[name] = value
  }
  return found
}

/** Returns the delay before a waiting job's dependencies are checked again, after a check that started at `since`. */
function nextRecheckDelayMs({ consumer, storedAt }: StreamDelivery, since: number): number {
  return Math.max(recheckDelayMs(Date.now() - storedAt), consumer.recheckThrottle.reserve(since, performance.now()))
}

/** Extracts the delivery metadata that the server encodes in the reply subject. */
export function parseAckSubject(reply: string): { deliveryCount: number; sequence: number; storedAt: number } {
  const tokens = reply.split('.')
  // Newer servers insert a domain and an account into the subject.
  const at = tokens.length === 9 ? 4 : 6
  return { deliveryCount: Number(tokens[at]), sequence: Number(tokens[at + 1]), storedAt: Number(tokens[at + 3]) / 1e6 }
}
