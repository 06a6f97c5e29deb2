import type { Channel, Options } from 'amqplib'
import { refSystemTimers } from '../../common/async/timers.js'
import { sleep } from '../../common/async/wait.js'
import { parseArgumentMismatch, isNotFoundError, isChannelError, type ChannelError } from './channel-error.js'

/** Pause after new quorum queues were created, during which no others are; see {@link QueueDeclarations}. */
const persistDelayMs = 1_500
/** Interval at which a connection asks for its turn to create queues. */
const lockRetryMs = 100
/** RESOURCE_LOCKED: the queue belongs to another connection. */
const resourceLocked = 405
/**
 * A quorum queue drops a message that was returned this often, which must never happen. Without a limit of our own, the
 * default of newer brokers would apply.
 */
const deliveryLimit = 1_000_000_000

export const quorumOptions: Options.AssertQueue = {
  durable: true,
  arguments: { 'x-queue-type': 'quorum', 'x-delivery-limit': deliveryLimit },
}

/** For large values. They are at one node only, but the queue can be used at once, unlike a quorum queue. */
export const classicOptions: Options.AssertQueue = { durable: true, arguments: { 'x-queue-type': 'classic' } }

/**
 * Makes a queue deliver to one consumer at a time, in the order in which they came. Quorum queues have no exclusive
 * consumers: two readers would get half of the messages each, and wait for the others without end.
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
 * Declares queues so that they survive a crash of the broker.
 *
 * RabbitMQ stores its list of quorum queues half a second to a second after the last one was created. A crash before
 * that destroys the new queues, even those with confirmed messages. Their names remain, but accept no more messages.
 *
 * Therefore connections take turns to create queues, and wait for {@link registeredMs} before the turn ends. Then they
 * declare an exchange with the name of each queue, as a mark that the queue is safe. Nothing is stored in a queue
 * without a mark, and one that a crash left without a mark is created anew. Taking turns also avoids a fault of the
 * broker, which fails the connections of two clients that declare the same quorum queue at once.
 */
export class QueueDeclarations {
  readonly #connection: ChannelSource
  /** An exclusive queue with this name belongs to the connection that creates queues. */
  readonly #creationLockQueue: string
  #channel: Channel
  /** What {@link QueueDeclarations.once} has declared, or is declaring, over this connection. */
  readonly #declared = new Map<string, Promise<unknown>>()
  readonly #names = new Set<string>()
  /** Queues to be created in the next turn. */
  readonly #queuesToCreate = new Map<string, Options.AssertQueue>()
  #creating: Promise<void> = Promise.resolve()

  constructor(connection: ChannelSource, declarer: Channel, creationLockQueue: string) {
    this.#connection = connection
    this.#channel = declarer
    this.#creationLockQueue = creationLockQueue
    declarer.on('error', () => undefined)
  }

  /** The queues that exist, as far as this connection knows. */
  get names(): readonly string[] {
    return [...this.#names]
  }

  /** Resolves when the queue exists and would survive a crash. */
  async ensure(queue: string, options: Options.AssertQueue): Promise<void> {
    await this.declareOnce(queue, async () => {
      while (!(await this.#isCrashSafe(queue))) {
        this.#queuesToCreate.set(queue, { durable: true, ...options })
        await (this.#creating = this.#creating.catch(() => undefined).then(() => this.#createPending()))
      }
    })
    this.#names.add(queue)
  }

  /** Declares a queue without a mark, every time, as it may have expired. */
  async declare(queue: string, options: Options.AssertQueue): Promise<void> {
    await this.#declare((channel) => channel.assertQueue(queue, options))
  }

  /** Runs a declaration once per connection, unless it fails or is forgotten. */
  async declareOnce(key: string, declare: (channel: Channel) => Promise<unknown>): Promise<void> {
    let declared = this.#declared.get(key)
    if (declared === undefined) {
      declared = this.#declare(declare)
      this.#declared.set(key, declared)
      declared.catch(() => this.#declared.delete(key))
    }
    await declared
  }

  /** Makes {@link QueueDeclarations.once} run a declaration again. */
  invalidate(key: string): void {
    this.#declared.delete(key)
  }

  invalidateAll(): void {
    this.#declared.clear()
  }

  /** The number of waiting messages. */
  async count(queue: string): Promise<number> {
    return (await this.#declare((channel) => channel.checkQueue(queue))).messageCount
  }

  async consumerCount(queue: string): Promise<number> {
    return (await this.#declare((channel) => channel.checkQueue(queue))).consumerCount
  }

  async delete(queue: string): Promise<void> {
    this.#declared.delete(queue)
    this.#names.delete(queue)
    await this.#declare((channel) => channel.deleteQueue(queue))
  }

  isDeclared(queue: string): Promise<boolean> {
    return this.#exists((channel) => channel.checkQueue(queue))
  }

  /** The value of a queue's argument, if it differs from the one in these options. */
  async getDifferingArgument(
    queue: string,
    options: Options.AssertQueue,
    name: string,
  ): Promise<string | number | undefined> {
    const rejection = await this.tryRequest((channel) => channel.assertQueue(queue, { durable: true, ...options }))
    const mismatch = rejection && parseArgumentMismatch(rejection)
    return mismatch?.name === name ? mismatch.value : undefined
  }

  /** Runs a request that the broker may refuse, on a channel of its own, as a refusal closes the channel. */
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
    return (await this.#isMarked(queue)) && (await this.isDeclared(queue))
  }

  #isMarked(queue: string): Promise<boolean> {
    return this.#exists((channel) => channel.checkExchange(queue))
  }

  /** Waits for the turn of this connection, and creates all wanted queues. */
  async #createPending(): Promise<void> {
    if (this.#queuesToCreate.size === 0) return
    const lockOptions = { exclusive: true, durable: false }
    while (!(await this.#exists((channel) => channel.assertQueue(this.#creationLockQueue, lockOptions)))) {
      await sleep(refSystemTimers, lockRetryMs)
    }
    try {
      const created: string[] = []
      for (const [queue, options] of this.#queuesToCreate) {
        this.#queuesToCreate.delete(queue)
        if (await this.#isCrashSafe(queue)) continue
        if (!(await this.#isMarked(queue))) await this.#deleteIfEmpty(queue)
        await this.#declare((channel) => channel.assertQueue(queue, options))
        created.push(queue)
      }
      if (created.length === 0) return
      await sleep(refSystemTimers, persistDelayMs)
      for (const queue of created) {
        await this.#declare((channel) => channel.assertExchange(queue, 'fanout', { durable: true }))
      }
    } finally {
      // if the turn cannot be ended, the end of the connection does it
      await this.#exists((channel) => channel.deleteQueue(this.#creationLockQueue)).catch(() =>
        this.#connection.close(),
      )
    }
  }

  /** Deletes an empty queue without a mark, as a crash may have made it unusable. */
  async #deleteIfEmpty(queue: string): Promise<void> {
    const isDeclared = await this.isDeclared(queue)
    if (isDeclared && (await this.count(queue)) === 0) await this.#declare((channel) => channel.deleteQueue(queue))
  }

  /** Whether a request succeeds; false if the queue or exchange is missing, or belongs to another connection. */
  async #exists(request: (channel: Channel) => Promise<unknown>): Promise<boolean> {
    const rejection = await this.tryRequest(request)
    if (rejection === undefined) return true
    if (rejection.code === resourceLocked || isNotFoundError(rejection)) return false
    throw rejection
  }

  /** Runs a declaration on the common channel, which a refusal closes. */
  async #declare<T>(declare: (channel: Channel) => Promise<T>): Promise<T> {
    try {
      return await declare(this.#channel)
    } catch (error) {
      this.#channel = await this.#connection.openChannel()
      throw error
    }
  }
}
