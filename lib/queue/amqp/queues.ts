import type { Channel, Options } from 'amqplib'
import { refSystemTimers } from '../../common/async/timers.js'
import { sleep } from '../../common/async/wait.js'
import { parseArgumentMismatch, isNotFoundError, isChannelError, type ChannelError } from './channel-error.js'

/**
 * How long to wait for the broker to persist new quorum queues. No other queues are created during this time; see
 * {@link QueueDeclarations}.
 */
const persistDelayMs = 1_500
/** How often a connection retries acquiring the lock for creating queues. */
const lockRetryDelayMs = 100
/** RESOURCE_LOCKED: the queue belongs to another connection. */
const resourceLockedCode = 405
/**
 * A quorum queue drops a message that has been requeued this many times. Jobs must never be dropped, so the limit is
 * too high to be reached. Without an explicit limit, newer brokers would apply their default.
 */
const deliveryLimit = 1_000_000_000

export const quorumOptions: Options.AssertQueue = {
  durable: true,
  arguments: { 'x-queue-type': 'quorum', 'x-delivery-limit': deliveryLimit },
}

/**
 * Queue options for large values. A classic queue is stored on only one node, but unlike a quorum queue, it can be used
 * immediately.
 */
export const classicOptions: Options.AssertQueue = { durable: true, arguments: { 'x-queue-type': 'classic' } }

/**
 * Returns the options with single active consumer enabled, so that the queue delivers to one consumer at a time, in
 * subscription order. Quorum queues don't support exclusive consumers, so two readers would otherwise get half of the
 * messages each and wait forever for the rest.
 */
export function withSingleConsumer(options: Options.AssertQueue): Options.AssertQueue {
  return { ...options, arguments: { ...options.arguments, 'x-single-active-consumer': true } }
}

/** The connection over which queues are declared. */
interface ChannelSource {
  openChannel(): Promise<Channel>
  close(): Promise<void>
}

/**
 * Declares queues in a way that lets them survive a broker crash.
 *
 * RabbitMQ persists its list of quorum queues 0.5 to 1 s after the last one was created. A crash before that destroys
 * the new queues, even if they contain confirmed messages. Their names remain, but they no longer accept messages.
 *
 * A connection therefore holds a lock while it creates queues, and waits for {@link persistDelayMs} before releasing
 * it. It then declares an exchange with the name of each queue, to mark that queue as crash-safe. Nothing is stored in
 * an unmarked queue, and a queue that a crash left unmarked is recreated. The lock also avoids a broker bug that closes
 * the connections of two clients that declare the same quorum queue concurrently.
 */
export class QueueDeclarations {
  readonly #connection: ChannelSource
  /** The name of the exclusive queue that serves as a lock. A connection must own it in order to create queues. */
  readonly #creationLockQueue: string
  #channel: Channel
  /** The completed and in-flight declarations made by {@link QueueDeclarations.declareOnce} on this connection. */
  readonly #declarations = new Map<string, Promise<unknown>>()
  readonly #knownQueueNames = new Set<string>()
  /** The queues to create the next time this connection holds the lock. */
  readonly #queuesToCreate = new Map<string, Options.AssertQueue>()
  #pendingCreation: Promise<void> = Promise.resolve()

  constructor(connection: ChannelSource, declarer: Channel, creationLockQueue: string) {
    this.#connection = connection
    this.#channel = declarer
    this.#creationLockQueue = creationLockQueue
    declarer.on('error', () => undefined)
  }

  /** The queues that exist, as far as this connection knows. */
  get queueNames(): readonly string[] {
    return [...this.#knownQueueNames]
  }

  /** Resolves when the queue exists and would survive a crash. */
  async ensure(queue: string, options: Options.AssertQueue): Promise<void> {
    await this.declareOnce(queue, async () => {
      while (!(await this.#isCrashSafe(queue))) {
        this.#queuesToCreate.set(queue, { durable: true, ...options })
        await (this.#pendingCreation = this.#pendingCreation
          .catch(() => undefined)
          .then(() => this.#createPendingQueues()))
      }
    })
    this.#knownQueueNames.add(queue)
  }

  /**
   * Declares a queue without the crash protection of `ensure`. Every call goes to the broker, because the queue may
   * have expired since the last one.
   */
  async declare(queue: string, options: Options.AssertQueue): Promise<void> {
    await this.#runOnSharedChannel((channel) => channel.assertQueue(queue, options))
  }

  /** Runs a declaration once per connection. It runs again only if it failed or was invalidated. */
  async declareOnce(key: string, declare: (channel: Channel) => Promise<unknown>): Promise<void> {
    let declared = this.#declarations.get(key)
    if (declared === undefined) {
      declared = this.#runOnSharedChannel(declare)
      this.#declarations.set(key, declared)
      declared.catch(() => this.#declarations.delete(key))
    }
    await declared
  }

  /** Makes {@link QueueDeclarations.declareOnce} run a declaration again. */
  invalidate(key: string): void {
    this.#declarations.delete(key)
  }

  invalidateAll(): void {
    this.#declarations.clear()
  }

  /** The number of waiting messages. */
  async count(queue: string): Promise<number> {
    return (await this.#runOnSharedChannel((channel) => channel.checkQueue(queue))).messageCount
  }

  async consumerCount(queue: string): Promise<number> {
    return (await this.#runOnSharedChannel((channel) => channel.checkQueue(queue))).consumerCount
  }

  async delete(queue: string): Promise<void> {
    this.#declarations.delete(queue)
    this.#knownQueueNames.delete(queue)
    await this.#runOnSharedChannel((channel) => channel.deleteQueue(queue))
  }

  isDeclared(queue: string): Promise<boolean> {
    return this.#isRequestAccepted((channel) => channel.checkQueue(queue))
  }

  /** Resolves to the existing queue's value for the argument `name`, if it differs from the value in `options`. */
  async getDifferingArgument(
    queue: string,
    options: Options.AssertQueue,
    name: string,
  ): Promise<string | number | undefined> {
    const rejection = await this.tryRequest((channel) => channel.assertQueue(queue, { durable: true, ...options }))
    const mismatch = rejection && parseArgumentMismatch(rejection)
    return mismatch?.name === name ? mismatch.value : undefined
  }

  /**
   * Runs a request, and resolves to the broker's error if it rejects the request. A separate channel is used because a
   * rejection closes the channel.
   */
  async tryRequest(request: (channel: Channel) => Promise<unknown>): Promise<ChannelError | undefined> {
    const channel = await this.#connection.openChannel()
    try {
      await request(channel)
      await channel.close()
      return undefined
    } catch (error) {
      if (isChannelError(error)) return error
      throw error
    }
  }

  async #isCrashSafe(queue: string): Promise<boolean> {
    return (await this.#hasMarkerExchange(queue)) && (await this.isDeclared(queue))
  }

  #hasMarkerExchange(queue: string): Promise<boolean> {
    return this.#isRequestAccepted((channel) => channel.checkExchange(queue))
  }

  /** Acquires the creation lock, and creates all pending queues. */
  async #createPendingQueues(): Promise<void> {
    if (this.#queuesToCreate.size === 0) return
    const lockOptions = { exclusive: true, durable: false }
    while (!(await this.#isRequestAccepted((channel) => channel.assertQueue(this.#creationLockQueue, lockOptions)))) {
      await sleep(refSystemTimers, lockRetryDelayMs)
    }
    try {
      const created: string[] = []
      for (const [queue, options] of this.#queuesToCreate) {
        this.#queuesToCreate.delete(queue)
        if (await this.#isCrashSafe(queue)) continue
        if (!(await this.#hasMarkerExchange(queue))) await this.#deleteIfEmpty(queue)
        await this.#runOnSharedChannel((channel) => channel.assertQueue(queue, options))
        created.push(queue)
      }
      if (created.length === 0) return
      await sleep(refSystemTimers, persistDelayMs)
      for (const queue of created) {
        await this.#runOnSharedChannel((channel) => channel.assertExchange(queue, 'fanout', { durable: true }))
      }
    } finally {
      // If the lock can't be released, closing the connection releases it.
      await this.#isRequestAccepted((channel) => channel.deleteQueue(this.#creationLockQueue)).catch(() =>
        this.#connection.close(),
      )
    }
  }

  /**
   * Deletes a queue if it is empty. Called for a queue that isn't marked as crash-safe, because a crash may have made
   * it unusable.
   */
  async #deleteIfEmpty(queue: string): Promise<void> {
    const isDeclared = await this.isDeclared(queue)
    if (isDeclared && (await this.count(queue)) === 0)
      await this.#runOnSharedChannel((channel) => channel.deleteQueue(queue))
  }

  /**
   * Resolves to true if a request succeeds, or to false if the queue or exchange is missing or belongs to another
   * connection.
   */
  async #isRequestAccepted(request: (channel: Channel) => Promise<unknown>): Promise<boolean> {
    const rejection = await this.tryRequest(request)
    if (rejection === undefined) return true
    if (rejection.code === resourceLockedCode || isNotFoundError(rejection)) return false
    throw rejection
  }

  /** Runs a declaration on the shared channel. If it fails, the channel is replaced, because a rejection closes it. */
  async #runOnSharedChannel<T>(declare: (channel: Channel) => Promise<T>): Promise<T> {
    try {
      return await declare(this.#channel)
    } catch (error) {
      this.#channel = await this.#connection.openChannel()
      throw error
    }
  }
}
