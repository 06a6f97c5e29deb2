import type { Channel, ChannelModel, ConfirmChannel, Message, Options } from 'amqplib'
import { refSystemTimers, every } from '../../common/async/timers.js'
import { deferred, settledWithin, raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { markerPrefix } from './outcomes.js'
import { QueueDeclarations } from './queues.js'

const log = createDebug('telepathine:queue')

/** A queue that does not confirm a message within this time is compared with another queue. */
const probeTimeoutMs = 5_000

/** How long a connection may take to close. */
const closeTimeoutMs = 2_000

const notConfirmedMessage = 'the queue did not accept the message'
const connectionLostMessage = 'the connection was lost'

/** Time limits of an operation. */
export interface OperationLimits {
  /** Interval at which the operation fails if the broker is blocked, milliseconds. */
  readonly blockedCheckMs: number
  /** Limit of the whole operation, milliseconds. */
  readonly totalMs: number
}

/** One connection to the broker, with one channel for publishing and one for declarations. */
export class BrokerConnection {
  readonly queues: QueueDeclarations
  /** Unix time at which it was opened. */
  readonly openedAt = Date.now()
  readonly #model: ChannelModel
  readonly #publisher: ConfirmChannel
  readonly #socketAbort: AbortController
  /** The channel of {@link BrokerConnection.isDeliverable}. */
  #probeChannel: Promise<ConfirmChannel> | undefined
  /** Probes that the broker returned, by correlation id. */
  readonly #returnedProbes = new Set<string>()
  /** Published messages without a confirmation, by correlation id. */
  readonly #unconfirmed = new Map<string, (error: Error) => void>()
  /** Functions that reject current operations. */
  readonly #operations = new Set<(error: Error) => void>()
  #lastCorrelationId = 0
  /** Why the broker accepts no messages, as its memory or disk is full. */
  #blockedReason: string | undefined
  isLost = false

  /**
   * Opens the channels of a new connection.
   *
   * @param turnQueue the queue whose owner may create queues; see {@link QueueDeclarations}
   * @param socketAbort destroys the socket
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
      // if only this channel was closed, the whole connection is replaced
      setImmediate(() => void connection.close())
    })
    publisher.on('return', ({ properties }: Message) => connection.#onReturned(String(properties.correlationId)))
    return connection
  }

  constructor(
    model: ChannelModel,
    publisher: ConfirmChannel,
    declarer: Channel,
    creationLockQueue: string,
    socketAbort: AbortController,
  ) {
    this.#model = model
    this.#socketAbort = socketAbort
    this.#publisher = publisher
    this.queues = new QueueDeclarations(this, declarer, creationLockQueue)
  }

  /**
   * Runs an operation, which fails when the connection is lost, or after its time limits. A broker whose memory or disk
   * is full reads nothing more from a connection that has published, so no operation gets an answer.
   */
  async run<T>(operation: () => Promise<T>, { blockedCheckMs, totalMs }: OperationLimits): Promise<T> {
    if (this.isLost) throw new Error(connectionLostMessage)
    if (this.#blockedReason !== undefined) throw new Error(this.#unresponsiveReason())
    const { promise, resolve, reject } = deferred<T>()
    this.#operations.add(reject)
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
      this.#operations.delete(reject)
    }
  }

  #unresponsiveReason(): string {
    return this.#blockedReason === undefined
      ? 'the broker is not responding'
      : `the broker is not accepting messages: ${this.#blockedReason}`
  }

  /** Opens a channel, and closes it again if `prepare` fails. */
  openChannel(prepare?: (channel: Channel) => Promise<void>): Promise<Channel> {
    return openAndPrepare(() => this.#model.createChannel(), prepare)
  }

  /** Like {@link BrokerConnection.openChannel}, for a channel that confirms messages. */
  openConfirmChannel(prepare: (channel: ConfirmChannel) => Promise<void>): Promise<ConfirmChannel> {
    return openAndPrepare(() => this.#model.createConfirmChannel(), prepare)
  }

  /**
   * Whether a queue exists, without renewing the time after which it expires, as any declaration would. Publishes a
   * message that expires at once, and that the broker returns if there is no queue for it.
   *
   * Undefined if the queue does not confirm the message, while another one does. A crash of the broker may have
   * destroyed it then, and the channel stays blocked for a minute.
   *
   * @param otherQueue a queue that is known to work
   */
  async isDeliverable(queue: string, otherQueue: string): Promise<boolean | undefined> {
    const prober = await (this.#probeChannel ??= this.#openProbeChannel())
    const correlationId = String(++this.#lastCorrelationId)
    const options = { correlationId, expiration: '0', mandatory: true }
    const isConfirmed = publishOnChannel(prober, queue, Buffer.alloc(0), options).then(
      () => !this.#returnedProbes.delete(correlationId),
    )
    const isDeliverable = await raceTimeout(refSystemTimers, probeTimeoutMs, isConfirmed)
    if (isDeliverable !== undefined) return isDeliverable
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
      // The broker also confirms messages without a queue. Because of `mandatory`, it returns them first.
      const correlationId = String(++this.#lastCorrelationId)
      this.#unconfirmed.set(correlationId, reject)
      const content = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
      const allOptions = { ...options, correlationId, persistent: true, mandatory: true }
      this.#publisher.publish(exchange, key, content, allOptions, (error: unknown) => {
        this.#unconfirmed.delete(correlationId)
        if (error === null || error === undefined) resolve()
        else reject(new Error(notConfirmedMessage, { cause: error }))
      })
    })
  }

  /** There was no queue for a message, so other declared queues may be gone as well. */
  #onReturned(correlationId: string): void {
    this.queues.invalidateAll()
    this.#unconfirmed.get(correlationId)?.(new Error('the queue does not exist'))
  }

  /** Rejects everything that waits for the broker. amqplib does not do so for all of its promises. */
  markLost(): void {
    this.isLost = true
    const error = new Error(connectionLostMessage)
    for (const reject of this.#unconfirmed.values()) reject(error)
    for (const reject of this.#operations) reject(error)
    this.#unconfirmed.clear()
    this.#operations.clear()
  }

  async close(): Promise<void> {
    await settledWithin(refSystemTimers, closeTimeoutMs, [this.#model.close()])
    this.#socketAbort.abort()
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

/** Publishes over a given channel. Resolves when the message is stored. */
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
