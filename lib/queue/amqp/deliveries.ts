import type { Channel, ConsumeMessage } from 'amqplib'
import { retry } from '../../common/async/retry.js'
import { refSystemTimers } from '../../common/async/timers.js'
import { settledWithin, sleep } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { errorMessage } from '../../common/thrown.js'
import { firstAttempt, nextAttempt } from '../attempts.js'
import type { AttemptCounting, Delivery, EngineConsumer } from '../engine.js'
import type { BrokerClient } from './broker.js'
import type { BrokerConnection } from './connection.js'
import { decodeHeader, type JobHeader, getRequeueCount, getRevisionId } from './header.js'
import { type JobQueues, minDelayStepMs } from './job-queues.js'
import type { IdempotencyKeys } from './keys.js'
import type { OutcomeStream } from './outcome-stream.js'

const log = createDebug('telepathine:queue')

/** How long to wait for the broker when stopping a consumer. */
const stopTimeoutMs = 2_000
const retryDelayMs = 200
const maxRetryDelayMs = 2_000
/** Maximum number of unacknowledged messages per consumer. AMQP's prefetch count is a 16-bit field. */
const maxPrefetch = 2 ** 16 - 1
/**
 * Delay before moving a job to the back of the queue because the broker node that stores its idempotency key is
 * unavailable.
 */
const keyRetryDelayMs = 1_000
/** Maximum expected difference between the clocks of two processes. */
const maxClockSkewMs = 5_000

/** A job that this process holds as an unacknowledged message. */
export interface BrokerDelivery extends Delivery {
  readonly header: JobHeader
  /** Whether the message was delivered before and then requeued by the broker. */
  readonly wasRequeued: boolean
  /** A random ID that distinguishes this message from duplicates of it. */
  readonly publishId: string
  readonly message: ConsumeMessage
  readonly channel: Channel
  readonly consumer: BrokerConsumer
  /** Whether this job is known to own its idempotency key. */
  ownsKey: boolean
  /**
   * Whether this message is known to be the one valid copy of the job, rather than a duplicate or a copy from before
   * the job's last requeue.
   */
  isLatest: boolean
}

interface BrokerConsumer {
  readonly service: string
  readonly concurrency: number
  readonly deliver: (delivery: Delivery) => void
  channel: Channel | undefined
  tag: string
  isStopped: boolean
}

interface DeliveriesDeps {
  readonly broker: BrokerClient
  readonly jobs: JobQueues
  readonly keys: IdempotencyKeys
  readonly outcomes: OutcomeStream
  readonly keepMs: number
}

/**
 * Manages this process's consumers and the jobs that they hold. Each consumer has its own channel.
 *
 * The broker requeues jobs when their channel or connection closes. Those deliveries are then dropped, because they can
 * no longer be acknowledged.
 */
export class BrokerDeliveries {
  readonly #deps: DeliveriesDeps
  readonly #heldJobs = new Map<number, BrokerDelivery>()
  readonly #closedChannels = new WeakSet<Channel>()
  #keyRenewalTimer: NodeJS.Timeout | undefined
  #lastId = 0

  constructor(deps: DeliveriesDeps) {
    this.#deps = deps
    this.#scheduleKeyRenewal()
  }

  async consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    const consumer: BrokerConsumer = { service, concurrency, deliver, channel: undefined, tag: '', isStopped: false }
    try {
      await this.#deps.broker.withRetry((connection) => this.#startConsumer(connection, consumer))
    } catch (error) {
      // The broker might still start the consumer, so mark it as stopped.
      consumer.isStopped = true
      throw error
    }
    return {
      stop: async () => {
        consumer.isStopped = true
        const cancelled = consumer.channel?.cancel(consumer.tag).catch(() => undefined)
        await settledWithin(refSystemTimers, stopTimeoutMs, [
          Promise.resolve(cancelled).then(() => this.#closeIfIdle(consumer)),
        ])
      },
    }
  }

  /**
   * Calls `store` to save a job's outcome, and then acknowledges the job. `store` is skipped if another worker also ran
   * the job and has already saved an outcome. Does nothing if this process no longer holds the job.
   */
  async settle({ id }: Delivery, store: (delivery: BrokerDelivery) => Promise<void>): Promise<void> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return
    // Renew the job's idempotency key so that it lasts as long as the outcome.
    await this.#renewKey(delivery)
    // After a lost connection, two workers may have run the job. The first outcome wins.
    const mayHaveRunTwice =
      (delivery.isPossibleRedelivery && delivery.attempt > firstAttempt) || this.#closedChannels.has(delivery.channel)
    if (!mayHaveRunTwice || (await this.#deps.outcomes.outcome(delivery.token)) === undefined) await store(delivery)
    await this.#acknowledge(delivery)
  }

  /** Republishes a job, and then acknowledges the old message. */
  async requeue({ id }: Delivery, delayMs: number, counting: AttemptCounting): Promise<void> {
    const { jobs, outcomes } = this.#deps
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined) return
    const { header, isPossibleRedelivery } = delivery
    // Another process might hold a copy of this job and requeue it too, but only the valid copy is allowed to be
    // republished. This copy isn't known to be valid, so nack it instead.
    if (isPossibleRedelivery && !delivery.isLatest) {
      return this.#releaseDelivery(delivery, () => delivery.channel.nack(delivery.message))
    }
    const attempt = nextAttempt(delivery.attempt, counting)
    const next = { ...header, attempt, serial: header.serial + 1, dueAt: Date.now() + delayMs }
    await jobs.publish(delivery, next, isPossibleRedelivery)
    await outcomes.markSuperseded(getRevisionId(delivery.token, header))
    await this.#acknowledge(delivery)
  }

  /** Implements `Engine.isCurrent`. */
  async isCurrent({ id }: Delivery): Promise<boolean> {
    const delivery = this.#heldJobs.get(id)
    if (delivery === undefined || !(await this.#checkIsValidCopy(delivery)) || !(await this.#claimKey(delivery)))
      return false
    if (!delivery.wasRequeued) return true
    // Republish the job as a new message, to reset the broker's requeue count. The broker requeues a job whenever a
    // connection closes, even if the job's worker is still running, and all requeues of one message use only a single
    // attempt.
    await this.requeue(delivery, 0, 'uncounted')
    return false
  }

  close(): void {
    clearTimeout(this.#keyRenewalTimer)
  }

  // ---- consumers

  async #startConsumer(connection: BrokerConnection, consumer: BrokerConsumer): Promise<void> {
    const { channel: before } = consumer
    const queue = await this.#deps.jobs.ensureQueue(connection, consumer.service)
    let isStarted = false
    let tag = ''
    const channel = await connection.openChannel(async (opened) => {
      opened.on('close', () => {
        this.#closedChannels.add(opened)
        if (isStarted) this.#onChannelClosed(consumer, opened)
      })
      await opened.prefetch(Math.min(consumer.concurrency, maxPrefetch))
      const { consumerTag } = await opened.consume(queue, (message) => {
        // A null message means that the queue was deleted. The restarted consumer creates it again.
        if (message === null) {
          connection.queues.invalidate(queue)
          opened.close().catch(() => undefined)
        } else void this.#onMessage(consumer, opened, message)
      })
      tag = consumerTag
    })
    if (this.#closedChannels.has(channel)) throw new Error('the channel was closed')
    // This attempt to start the consumer took too long, and a retry has already succeeded.
    if (consumer.channel !== before) return void channel.close().catch(() => undefined)
    isStarted = true
    consumer.channel = channel
    consumer.tag = tag
    // The consumer was stopped while it was starting.
    if (consumer.isStopped) {
      await channel.cancel(tag).catch(() => undefined)
      await this.#closeIfIdle(consumer)
    }
  }

  /** Closes the channel of a stopped consumer once the consumer holds no more jobs. */
  async #closeIfIdle(consumer: BrokerConsumer): Promise<void> {
    if (!consumer.isStopped || [...this.#heldJobs.values()].some((held) => held.consumer === consumer)) return
    const { channel } = consumer
    consumer.channel = undefined
    if (channel !== undefined) await settledWithin(refSystemTimers, stopTimeoutMs, [channel.close()])
  }

  /** Restarts a consumer whose channel the broker has closed, for example because a job was held for too long. */
  #onChannelClosed(consumer: BrokerConsumer, channel: Channel): void {
    const { broker } = this.#deps
    if (broker.isClosed || consumer.isStopped || consumer.channel !== channel) return
    broker
      .withRetry((connection) => this.#startConsumer(connection, consumer))
      .catch((error: unknown) => {
        log('%s: %O', consumer.service, error)
        setTimeout(() => this.#onChannelClosed(consumer, channel), retryDelayMs)
      })
  }

  // ---- jobs

  /**
   * Handles an incoming job message. The checks before delivery are retried until the broker responds, because giving
   * up with a nack would cost the job an attempt. Never rejects.
   */
  async #onMessage(consumer: BrokerConsumer, channel: Channel, message: ConsumeMessage): Promise<void> {
    const { messageId, headers = {} } = message.properties
    const header = decodeHeader(headers)
    const wasRequeued = getRequeueCount(message) > 0
    // After a crash, the broker doesn't set the redelivered flag on messages that it had already delivered, so any
    // message that predates this connection may be a redelivery.
    const isOlder = Number(headers['sent'] ?? 0) < this.#deps.broker.connectedSince + maxClockSkewMs
    // A job that was delivered before it was due hasn't used an attempt.
    const counting = wasRequeued && header.dueAt - Date.now() < minDelayStepMs ? 'counted' : 'uncounted'
    const delivery: BrokerDelivery = {
      id: ++this.#lastId,
      token: String(messageId),
      service: consumer.service,
      bytes: message.content,
      attempt: nextAttempt(header.attempt, counting),
      isPossibleRedelivery: message.fields.redelivered || isOlder,
      publishId: String(headers['mark']),
      header,
      message,
      channel,
      consumer,
      wasRequeued,
      ownsKey: false,
      isLatest: false,
    }
    this.#heldJobs.set(delivery.id, delivery)
    await retry(() => (this.#isHeld(delivery) ? this.#deliverIfReady(delivery) : Promise.resolve()), {
      timers: refSystemTimers,
      delayMs: retryDelayMs,
      maxDelayMs: maxRetryDelayMs,
      onError: (error) => log('%s: %O', consumer.service, error),
    })
  }

  /** Passes a job to its consumer, unless the job isn't due yet or another job owns its idempotency key. */
  async #deliverIfReady(held: BrokerDelivery): Promise<void> {
    const { header, consumer } = held
    const remainingMs = header.dueAt - Date.now()
    if (remainingMs >= minDelayStepMs) {
      if (!held.isPossibleRedelivery || (await this.#checkIsValidCopy(held)))
        await this.requeue(held, remainingMs, 'uncounted')
      return
    }
    if (remainingMs > 0) await sleep(refSystemTimers, remainingMs)
    if (header.isKeyed && !((await this.#claimKey(held)) && this.#isHeld(held))) return
    const { id, token, service, bytes, attempt, isPossibleRedelivery } = held
    consumer.deliver({ id, token, service, bytes, attempt, isPossibleRedelivery })
  }

  /** Whether this process still holds a job. If its channel has closed, the broker redelivers it instead. */
  #isHeld(delivery: BrokerDelivery): boolean {
    if (this.#deps.broker.isClosed || this.#closedChannels.has(delivery.channel)) this.#heldJobs.delete(delivery.id)
    return this.#heldJobs.has(delivery.id)
  }

  /**
   * Checks whether a possibly redelivered message is the one valid copy of its job. The copies compete by writing a
   * claim to the outcome stream, and the first claim wins. A duplicate or outdated copy is removed from the queue.
   */
  async #checkIsValidCopy(delivery: BrokerDelivery): Promise<boolean> {
    const isLatest = await this.#deps.outcomes.claim(getRevisionId(delivery.token, delivery.header), delivery.publishId)
    if (!this.#isHeld(delivery)) return false
    delivery.isLatest = isLatest
    if (!isLatest) await this.#acknowledge(delivery)
    return isLatest
  }

  // ---- idempotency keys

  /**
   * Checks whether a job owns its idempotency key, and removes the job from the queue if it doesn't. If the broker
   * can't determine the owner, the job moves to the back of the queue. The exception is a possible redelivery, which
   * passes for now, because {@link BrokerDeliveries.isCurrent} checks it again later.
   */
  async #claimKey(delivery: BrokerDelivery): Promise<boolean> {
    const {
      token,
      header: { isKeyed, jobId },
    } = delivery
    if (!isKeyed || delivery.ownsKey) return true
    const isValid = await this.#deps.keys.claim(token, jobId)
    delivery.ownsKey = isValid === true
    if (isValid === false) await this.#acknowledge(delivery)
    if (isValid !== undefined) return isValid
    if (delivery.isPossibleRedelivery && !delivery.isLatest) return true
    await sleep(refSystemTimers, keyRetryDelayMs)
    if (this.#isHeld(delivery)) await this.requeue(delivery, 0, 'uncounted')
    return false
  }

  /** Renews the TTL of a job's idempotency key. */
  async #renewKey({ token, header: { isKeyed, jobId } }: BrokerDelivery): Promise<void> {
    const isValid = !isKeyed || (await this.#deps.keys.claim(token, jobId))
    if (isValid === false) log('%s: its key has expired, and now belongs to another job', token)
  }

  /** Renews the idempotency keys of all held jobs, so that the keys don't expire however long a job runs. */
  async #renewKeys(): Promise<void> {
    for (const delivery of this.#heldJobs.values()) {
      if (delivery.ownsKey) {
        await this.#renewKey(delivery).catch((error: unknown) => log('%s: %O', delivery.token, error))
      }
    }
    if (!this.#deps.broker.isClosed) this.#scheduleKeyRenewal()
  }

  #scheduleKeyRenewal(): void {
    this.#keyRenewalTimer = setTimeout(() => void this.#renewKeys(), this.#deps.keepMs / 3)
  }

  // ---- acknowledgments

  async #acknowledge(delivery: BrokerDelivery): Promise<void> {
    // If the channel is closed, the job is redelivered, and the next consumer finds its stored outcome.
    await this.#releaseDelivery(delivery, () => delivery.channel.ack(delivery.message))
  }

  async #releaseDelivery(delivery: BrokerDelivery, respond: () => void): Promise<void> {
    if (!this.#heldJobs.delete(delivery.id)) return
    try {
      respond()
    } catch (error) {
      // amqplib throws if the channel is closed.
      log('%s', errorMessage(error))
    }
    await this.#closeIfIdle(delivery.consumer)
  }
}
