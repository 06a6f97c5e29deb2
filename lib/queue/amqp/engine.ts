/**
 * The RabbitMQ engine, which uses AMQP 0-9-1. Data that must not be lost is stored in quorum queues, and every message
 * uses publisher confirms.
 *
 * ```
 * <name>.work.<service>   quorum queue   jobs
 * <name>.later.<ms>       quorum queue   delayed jobs; the delays are powers of two
 * <name>.dead             quorum queue   dead letters for all job names
 * <name>.outcomes         stream         outcomes (kept for a limited time) and claims on possible redeliveries
 * <name>.blob.<id>        queue          chunks of a large value
 * <name>.key.<token>      queue          records which job owns an idempotency key
 * <name>.turn             queue          a lock, owned by the connection that is currently creating queues
 * <queue>                 exchange       marks the queue of the same name as able to survive a crash
 * ```
 *
 * **Job ownership.** The broker reserves a job for its consumer while the connection is open. The engine's thread
 * responds to heartbeats, so a peer with a blocked event loop keeps its jobs. The broker closes a connection after two
 * missed heartbeats. It also closes the channel of a job that is held for longer than `consumer_timeout`, which is half
 * an hour by default.
 *
 * **Possible redeliveries.** Another worker may still be running a job that is flagged as redelivered or is older than
 * the connection; see `deliveries.ts`. A broker crash can also leave two copies of a job, of which only one is valid;
 * see `outcome-stream.ts`.
 */
import type { ConsumeMessage } from 'amqplib'
import { TelepathineError } from '../../common/errors.js'
import { decodeDeadLetter, encodeDeadLetter } from '../dead-letter.js'
import { isSuccess } from '../dependencies.js'
import { describeConnectionError } from '../unreachable.js'
import { browse, type BrowseOptions } from './browse.js'
import { BrokerClient, type ConnectFunction, transferTimeoutFactor } from './broker.js'
import { BrokerDeliveries } from './deliveries.js'
import { decodeHeader, randomId, getRevisionId } from './header.js'
import { JobQueues } from './job-queues.js'
import { IdempotencyKeys } from './keys.js'
import { OutcomeStream } from './outcome-stream.js'
import { classicOptions, quorumOptions, withSingleConsumer } from './queues.js'
import { firstAttempt } from '../attempts.js'
import type {
  AddResult,
  AttemptCounting,
  DeadLetter,
  Delivery,
  QueueDepth,
  DiscardResult,
  Engine,
  EngineConsumer,
  EngineSettings,
  FoundJob,
  PageOptions,
  NewJob,
  OutcomeListener,
} from '../engine.js'
import { checkUrlParameters } from '../url-parameters.js'

const heartbeatSeconds = 30
const defaultRetryTimeoutMs = 15_000
const chunkBytes = 256 << 10
/** Maximum number of a job name's dead letters to load into memory when looking for the newest ones. */
const maxDeadLettersScanned = 10_000

const integer = [/^(\d+|0x[\da-f]+)$/i, 'a non-negative integer'] as const
/** The query parameters that amqplib reads. */
const urlParameters = {
  heartbeat: integer,
  channelMax: integer,
  frameMax: integer,
  maxFrameSize: integer,
  locale: [/./, 'a name such as en_US'],
} as const

/**
 * Opens a queue at `amqp://[user:password@]host[:port][/vhost]`.
 *
 * @param retryTimeoutMs how long to retry an operation while the broker is unavailable, in ms
 */
export async function open(
  url: string,
  settings: EngineSettings,
  retryTimeoutMs = defaultRetryTimeoutMs,
): Promise<Engine> {
  const amqp = await import('amqplib')
  const { address, user, password } = parseAddress(url)
  checkUrlParameters(address.search, urlParameters)
  if (!address.searchParams.has('heartbeat')) address.searchParams.set('heartbeat', String(heartbeatSeconds))
  const socket = {
    clientProperties: { connection_name: 'telepathine' },
    // Disable Nagle's algorithm, which holds small packets until earlier ones are acknowledged and can add 40 ms of
    // latency.
    noDelay: true,
    keepAlive: true,
    // Pass the credentials explicitly, because amqplib decodes non-ASCII credentials in a URL incorrectly.
    ...(user === '' && password === '' ? undefined : { credentials: amqp.credentials.plain(user, password) }),
  }
  const connect: ConnectFunction = (signal) => amqp.connect(address.href, Object.assign({ signal }, socket))
  const engine = new AMQPEngine(connect, settings, retryTimeoutMs)
  try {
    await engine.connected
    return engine
  } catch (cause) {
    await engine.close()
    address.username = address.password = ''
    const message = `RabbitMQ at ${address.href} cannot be used: ${describeConnectionError(cause)}`
    throw new TelepathineError('ERR_QUEUE', message, { cause })
  }
}

/** @internal */
export class AMQPEngine implements Engine {
  readonly maxPriority = 0
  /** Resolves when the first connection is ready. */
  readonly connected: Promise<void>
  readonly #name: string
  readonly #keepMs: number
  readonly #broker: BrokerClient
  readonly #outcomes: OutcomeStream
  readonly #jobKeys: IdempotencyKeys
  readonly #jobQueues: JobQueues
  readonly #deliveries: BrokerDeliveries

  constructor(connect: ConnectFunction, { name, keepMs }: EngineSettings, retryTimeoutMs = defaultRetryTimeoutMs) {
    this.#name = name
    this.#keepMs = keepMs
    const broker = new BrokerClient({
      connect,
      retryTimeoutMs,
      creationLockQueue: this.#queueName('turn'),
      prepare: async (connection) => {
        await Promise.all([
          this.#outcomes.declare(connection),
          connection.queues.ensure(this.#queueName('dead'), withSingleConsumer(quorumOptions)),
        ])
      },
      onReconnect: () => this.#outcomes.resume(),
    })
    const outcomes = new OutcomeStream(broker, this.#queueName('outcomes'), keepMs)
    const keys = new IdempotencyKeys(
      broker,
      (token) => this.#queueName(`key.${token}`),
      this.#queueName('outcomes'),
      keepMs,
    )
    const jobs = new JobQueues(broker, (suffix) => this.#queueName(suffix))
    this.#broker = broker
    this.#outcomes = outcomes
    this.#jobKeys = keys
    this.#jobQueues = jobs
    this.#deliveries = new BrokerDeliveries({ broker, jobs, keys, outcomes, keepMs })
    this.connected = broker.connect().then(() => outcomes.checkRetention())
  }

  async join(): Promise<void> {
    // Nothing to do, because the broker detects lost connections itself.
  }

  async add({ token, service, bytes, delayMs, isKeyed }: NewJob): Promise<AddResult> {
    if (isKeyed && (await this.#jobKeys.isKnown(token))) return 'dropped'
    const header = { attempt: firstAttempt, jobId: randomId(), serial: 0, isKeyed, dueAt: Date.now() + delayMs }
    await this.#jobQueues.publish({ service, token, bytes }, header)
    return 'stored'
  }

  consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    return this.#deliveries.consume(service, concurrency, deliver)
  }

  finish(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#deliveries.settle(delivery, ({ token }) => this.#outcomes.store(token, outcome))
  }

  requeue(delivery: Delivery, delayMs: number, counting: AttemptCounting): Promise<void> {
    return this.#deliveries.requeue(delivery, delayMs, counting)
  }

  isCurrent(delivery: Delivery): Promise<boolean> {
    return this.#deliveries.isCurrent(delivery)
  }

  bury(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#deliveries.settle(delivery, async ({ token, service, bytes, header }) => {
      await this.#broker.withRetry(async (connection) => {
        await connection.queues.ensure(this.#queueName('dead'), withSingleConsumer(quorumOptions))
        const headers = { service, copy: header.jobId, serial: header.serial + 1, keyed: header.isKeyed }
        const body = encodeDeadLetter(outcome, bytes)
        await connection.publish('', this.#queueName('dead'), body, { messageId: token, headers })
      })
      await this.#outcomes.store(token, outcome)
    })
  }

  outcome(token: string): Promise<Uint8Array | undefined> {
    return this.#outcomes.outcome(token)
  }

  watch(token: string, listener: OutcomeListener): Promise<() => void> {
    return this.#outcomes.watch(token, listener)
  }

  async find(token: string): Promise<FoundJob> {
    const outcome = await this.outcome(token)
    const known = { token, dueAt: undefined }
    if (outcome === undefined || !isSuccess(outcome)) {
      const [message] = await this.#browse('dead', { filter: ({ properties }) => properties.messageId === token })
      const letter = message && decodeDeadLetter(message.content)
      const service = String(message?.properties.headers?.['service'])
      if (letter !== undefined) return { ...known, state: 'dead', service, bytes: letter.job, outcome: letter.outcome }
    }
    return outcome === undefined ? { ...known, state: 'unknown' } : { ...known, state: 'finished', outcome }
  }

  async dead(service: string, wanted: number, options?: PageOptions): Promise<DeadLetter[]> {
    const limit = options?.isNewestFirst === true ? maxDeadLettersScanned : wanted
    const filter = ({ content, properties: { headers } }: ConsumeMessage): boolean =>
      headers?.['service'] === service && decodeDeadLetter(content) !== undefined
    const messages = await this.#browse('dead', { filter, limit })
    // A dead letter may have been published twice, so deduplicate by revision ID (see `getRevisionId`).
    const letters = new Map<string, DeadLetter>()
    for (const {
      content,
      properties: { messageId, headers },
    } of messages) {
      const letter = decodeDeadLetter(content)
      const token = String(messageId)
      if (letter === undefined) continue
      const { outcome, job: bytes } = letter
      letters.set(getRevisionId(token, decodeHeader(headers)), { token, service, outcome, bytes })
    }
    return [...letters.values()]
  }

  async revive(token: string): Promise<boolean> {
    const removed = await this.#removeDeadLetters([token], async ({ content, properties: { headers } }) => {
      const letter = decodeDeadLetter(content)
      if (letter === undefined) return false
      const header = decodeHeader(headers)
      // If the job's idempotency key has expired, another job might own it by now.
      const isValid = !header.isKeyed || (await this.#jobKeys.claim(token, header.jobId))
      if (isValid === undefined) {
        throw new TelepathineError('ERR_QUEUE', `RabbitMQ: the node with the key of ${token} is down`)
      }
      if (!isValid) return false
      await this.#outcomes.store(token, new Uint8Array(0))
      const job = { service: String(headers?.['service']), token, bytes: letter.job }
      await this.#jobQueues.publish(job, { ...header, attempt: firstAttempt, dueAt: 0 })
      return true
    })
    return removed > 0
  }

  async discard(token: string, outcome: Uint8Array): Promise<DiscardResult> {
    return { kind: (await this.discardMany([token], outcome)) > 0 ? 'discarded' : 'missing' }
  }

  discardMany(tokens: readonly string[], outcome: Uint8Array): Promise<number> {
    return this.#removeDeadLetters(tokens, async ({ properties }) => {
      await this.#outcomes.store(String(properties.messageId), outcome)
      return true
    })
  }

  /**
   * Resolves to the job counts by job name. AMQP can count only waiting messages, and only in queues whose names this
   * connection knows.
   */
  async depths(): Promise<QueueDepth[]> {
    return this.#broker.withRetry((connection) =>
      Promise.all(
        this.#jobQueues.knownQueues(connection).map(async ({ service, queue }) => {
          const waiting = await connection.queues.count(queue)
          return { service, waiting, delayed: undefined, running: undefined, dead: undefined }
        }),
      ),
    )
  }

  consumerCount(service: string): Promise<number> {
    return this.#broker.withRetry(async (connection) =>
      connection.queues.consumerCount(await this.#jobQueues.ensureQueue(connection, service)),
    )
  }

  async putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void> {
    const queue = this.#queueName(`blob.${id}`)
    await this.#broker.withRetry(async (connection) => {
      // An earlier attempt may have left some chunks behind.
      await connection.queues.delete(queue)
      await connection.queues.declare(
        queue,
        withSingleConsumer(expires ? { ...classicOptions, expires: this.#keepMs } : classicOptions),
      )
      const count = Math.max(1, Math.ceil(bytes.length / chunkBytes))
      const chunks = Array.from({ length: count }, (_, at) => bytes.subarray(at * chunkBytes, (at + 1) * chunkBytes))
      await Promise.all(chunks.map((chunk, at) => connection.publish('', queue, chunk, { headers: { at, count } })))
    }, transferTimeoutFactor)
  }

  async blob(id: string): Promise<Uint8Array | undefined> {
    const chunks: Buffer[] = []
    let count = -1
    for (const {
      content,
      properties: { headers },
    } of await this.#browse(`blob.${id}`)) {
      chunks[Number(headers?.['at'])] = content
      count = Number(headers?.['count'])
    }
    return chunks.length === count && !chunks.includes(undefined as never) ? Buffer.concat(chunks) : undefined
  }

  async dropBlob(id: string): Promise<void> {
    await this.#broker.withRetry((connection) => connection.queues.delete(this.#queueName(`blob.${id}`)))
  }

  lost(): void {
    // Nothing to do, because the broker detects lost connections itself.
  }

  async close(): Promise<void> {
    if (this.#broker.isClosed) return
    this.#deliveries.close()
    this.#outcomes.close()
    await this.#broker.close()
  }

  /**
   * Calls `handle` for each dead letter with one of these tokens, and removes the dead letter if `handle` resolves to
   * true. Resolves to the number removed.
   */
  async #removeDeadLetters(
    tokens: readonly string[],
    handle: (message: ConsumeMessage) => Promise<boolean>,
  ): Promise<number> {
    const wanted = new Set<unknown>(tokens)
    // The revision IDs (see `getRevisionId`) of the dead letters removed so far. A duplicate of one of these is removed
    // without calling `handle`.
    const removed = new Set<string>()
    await this.#browse('dead', {
      filter: ({ properties }) => wanted.has(properties.messageId),
      shouldRemove: async (message) => {
        const revision = getRevisionId(String(message.properties.messageId), decodeHeader(message.properties.headers))
        if (!removed.has(revision) && (await handle(message))) removed.add(revision)
        return removed.has(revision)
      },
    })
    return removed.size
  }

  #browse(suffix: string, options?: BrowseOptions): Promise<ConsumeMessage[]> {
    return this.#broker.withRetry(
      (connection) => browse(connection, this.#queueName(suffix), options),
      transferTimeoutFactor,
    )
  }

  #queueName(suffix: string): string {
    return `${this.#name}.${suffix}`
  }
}

function parseAddress(url: string): { address: URL; user: string; password: string } {
  try {
    const address = new URL(url)
    return { address, user: decodeURIComponent(address.username), password: decodeURIComponent(address.password) }
  } catch {
    // The error must not include the URL or the cause, because both contain the password.
    const form = 'amqp://[user:password@]host[:port][/vhost], with special characters encoded, such as %40 for @'
    throw new TelepathineError('ERR_OPTION', `queue url must be ${form}`)
  }
}
