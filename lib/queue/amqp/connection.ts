import type { Channel, ChannelModel, ConfirmChannel, Message, Options } from 'amqplib'
import { refSystemTimers, every } from '../../common/async/timers.js'
import { deferred, settledWithin, raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { markerPrefix } from './outcomes.js'
import { QueueDeclarations } from './queues.js'

const log = createDebug('telepathine:queue')

/**
 * How long `probeQueue` waits for a queue to confirm a probe message. It then probes a healthy queue, to distinguish a
 * broken queue from a slow broker.
 */
const probeTimeoutMs = 5_000

/** Timeout for closing a connection. */
const closeTimeoutMs = 2_000

const notConfirmedMessage = 'the queue did not accept the message'
const connectionLostMessage = 'the connection was lost'

/** Time limits of an operation. */
export interface OperationTimeouts {
  /** How often to check whether the broker has blocked the connection, in ms. If it has, the operation fails. */
  readonly blockedCheckMs: number
  /** Timeout for the whole operation, in ms. */
  readonly totalMs: number
}

/** One connection to the broker, with one channel for publishing and one for declarations. */
export class BrokerConnection {
  readonly queues: QueueDeclarations
  /** When the connection was opened, as Unix time in ms. */
  readonly openedAt = Date.now()
  readonly #amqpConnection: ChannelModel
  readonly #publishChannel: ConfirmChannel
  readonly #socketAbortController: AbortController
  /** The channel on which {@link BrokerConnection.probeQueue} publishes its probe messages. */
  #probeChannel: Promise<ConfirmChannel> | undefined
  /** The correlation IDs of probe messages that the broker returned as unroutable. */
  readonly #returnedProbes = new Set<string>()
  /** Callbacks that reject the publishes still awaiting confirmation, by correlation ID. */
  readonly #unconfirmedPublishes = new Map<string, (error: Error) => void>()
  /** Callbacks that reject the in-flight operations. */
  readonly #inFlightOperations = new Set<(error: Error) => void>()
  #lastCorrelationId = 0
  /**
   * The reason that the broker gave for blocking publishers, such as low memory or disk space. Undefined if it isn't
   * blocking them.
   */
  #blockedReason: string | undefined
  isLost = false

  /**
   * Opens the channels of a new connection.
   *
   * @param creationLockQueue the exclusive queue that serves as a lock for creating queues; see
   *   {@link QueueDeclarations}
   * @param socketAbort destroys the socket when aborted
   */
  static async create(
    model: ChannelModel,
    creationLockQueue: string,
    socketAbort: AbortController,
  ): Promise<BrokerConnection> {
    const publisher = await model.createConfirmChannel()
    const connection = new BrokerConnection(
      model,
      publisher,
      await model.createChannel(),
      creationLockQueue,
      socketAbort,
    )
    model.on('blocked', (why: string) => (connection.#blockedReason = why))
    model.on('unblocked', () => (connection.#blockedReason = undefined))
    publisher.on('error', (error: Error) => log('%s', error.message))
    publisher.on('close', () => {
      connection.markLost()
      // A publish channel can close while the connection stays open. Close the connection too, so that it is replaced.
      setImmediate(() => void connection.close())
    })
    publisher.on('return', ({ properties }: Message) =>
      connection.#onUnroutableMessage(String(properties.correlationId)),
    )
    return connection
  }

  constructor(
    model: ChannelModel,
    publisher: ConfirmChannel,
    declarer: Channel,
    creationLockQueue: string,
    socketAbort: AbortController,
  ) {
    this.#amqpConnection = model
    this.#socketAbortController = socketAbort
    this.#publishChannel = publisher
    this.queues = new QueueDeclarations(this, declarer, creationLockQueue)
  }

  /**
   * Runs an operation, and rejects if the connection is lost or a time limit is exceeded. A broker that is out of
   * memory or disk space stops reading from any connection that has published, so no operation on that connection gets
   * a response.
   */
  async run<T>(operation: () => Promise<T>, { blockedCheckMs, totalMs }: OperationTimeouts): Promise<T> {
    if (this.isLost) throw new Error(connectionLostMessage)
    if (this.#blockedReason !== undefined) throw new Error(this.#unresponsiveReason())
    const { promise, resolve, reject } = deferred<T>()
    this.#inFlightOperations.add(reject)
    let waitedMs = 0
    const stopChecks = every(refSystemTimers, blockedCheckMs, () => {
      waitedMs += blockedCheckMs
      if (this.#blockedReason === undefined && waitedMs < totalMs) return
      reject(new TelepathineError('ERR_QUEUE', `RabbitMQ: ${this.#unresponsiveReason()}`))
    })
    try {
      operation().then(resolve, reject)
      return await promise
    } finally {
      stopChecks()
      this.#inFlightOperations.delete(reject)
    }
  }

  #unresponsiveReason(): string {
    return this.#blockedReason === undefined
      ? 'the broker is not responding'
      : `the broker is not accepting messages: ${this.#blockedReason}`
  }

  /** Opens a channel, and closes it again if `prepare` fails. */
  openChannel(prepare?: (channel: Channel) => Promise<void>): Promise<Channel> {
    return openAndPrepare(() => this.#amqpConnection.createChannel(), prepare)
  }

  /** Like {@link BrokerConnection.openChannel}, but opens a channel with publisher confirms. */
  openConfirmChannel(prepare: (channel: ConfirmChannel) => Promise<void>): Promise<ConfirmChannel> {
    return openAndPrepare(() => this.#amqpConnection.createConfirmChannel(), prepare)
  }

  /**
   * Checks whether a queue exists, by publishing a probe message that expires immediately. The broker returns the
   * message as unroutable if the queue is missing. Unlike a declaration, this doesn't reset the queue's TTL.
   *
   * Resolves to undefined if the queue doesn't confirm the probe although `otherQueue` confirms one. In that case, a
   * broker crash may have destroyed the queue, and the probe channel stays blocked for a minute.
   *
   * @param otherQueue a queue that is known to work
   */
  async probeQueue(queue: string, otherQueue: string): Promise<boolean | undefined> {
    const prober = await (this.#probeChannel ??= this.#openProbeChannel())
    const correlationId = String(++this.#lastCorrelationId)
    const options = { correlationId, expiration: '0', mandatory: true }
    const isConfirmed = publishOnChannel(prober, queue, Buffer.alloc(0), options).then(
      () => !this.#returnedProbes.delete(correlationId),
    )
    const probeQueue = await raceTimeout(refSystemTimers, probeTimeoutMs, isConfirmed)
    if (probeQueue !== undefined) return probeQueue
    await this.publish('', otherQueue, new Uint8Array(0), { messageId: markerPrefix })
    const isLateDeliverable = await raceTimeout(refSystemTimers, 0, isConfirmed)
    if (isLateDeliverable === undefined) prober.close().catch(() => undefined)
    return isLateDeliverable
  }

  async #openProbeChannel(): Promise<ConfirmChannel> {
    return this.openConfirmChannel(async (channel) => {
      channel.on('close', () => (this.#probeChannel = undefined))
      channel.on('return', ({ properties }: Message) => this.#returnedProbes.add(String(properties.correlationId)))
    })
  }

  /** Publishes a message to a queue that must exist. Resolves when the message is stored. */
  publish(exchange: string, key: string, bytes: Uint8Array, options: Options.Publish): Promise<void> {
    return new Promise((resolve, reject) => {
      // The broker confirms unroutable messages too, but `mandatory` makes it return them first.
      const correlationId = String(++this.#lastCorrelationId)
      this.#unconfirmedPublishes.set(correlationId, reject)
      const content = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
      const allOptions = { ...options, correlationId, persistent: true, mandatory: true }
      this.#publishChannel.publish(exchange, key, content, allOptions, (error: unknown) => {
        this.#unconfirmedPublishes.delete(correlationId)
        if (error === null || error === undefined) resolve()
        else reject(new Error(notConfirmedMessage, { cause: error }))
      })
    })
  }

  /**
   * Handles a message that the broker returned as unroutable, by rejecting its publish. The target queue is gone and
   * others may be too, so all cached declarations are invalidated.
   */
  #onUnroutableMessage(correlationId: string): void {
    this.queues.invalidateAll()
    this.#unconfirmedPublishes.get(correlationId)?.(new Error('the queue does not exist'))
  }

  /**
   * Marks the connection as lost and rejects all pending operations, because amqplib leaves some of its promises
   * pending.
   */
  markLost(): void {
    this.isLost = true
    const error = new Error(connectionLostMessage)
    for (const reject of this.#unconfirmedPublishes.values()) reject(error)
    for (const reject of this.#inFlightOperations) reject(error)
    this.#unconfirmedPublishes.clear()
    this.#inFlightOperations.clear()
  }

  async close(): Promise<void> {
    await settledWithin(refSystemTimers, closeTimeoutMs, [this.#amqpConnection.close()])
    this.#socketAbortController.abort()
  }
}

async function openAndPrepare<T extends Channel>(
  open: () => Promise<T>,
  prepare: (channel: T) => Promise<void> = async () => undefined,
): Promise<T> {
  const channel = await open()
  channel.on('error', (error: Error) => log('%s', error.message))
  try {
    await prepare(channel)
  } catch (error) {
    await channel.close().catch(() => undefined)
    throw error
  }
  return channel
}

/** Publishes a message on the given channel. Resolves when the message is stored. */
export function publishOnChannel(
  channel: ConfirmChannel,
  queue: string,
  bytes: Buffer,
  options: Options.Publish,
): Promise<void> {
  return new Promise((resolve, reject) => {
    channel.publish('', queue, bytes, { ...options, persistent: true }, (error: unknown) => {
      if (error === null || error === undefined) resolve()
      else reject(new Error(notConfirmedMessage, { cause: error }))
    })
  })
}
