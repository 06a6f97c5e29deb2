import { createHash } from 'node:crypto'
import type { ConsumerInfo, JetStreamManager, StreamConfig, StreamInfo } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import { ServerCode } from './codes.js'
import type { StreamClient, StreamKind } from './messages.js'
import { msToNanos } from './puller.js'
import { Semaphore } from '../../common/async/semaphore.js'

const log = createDebug('telepathine:queue')

/**
 * The server delivers a job again if it was not extended for this long. A shorter time would make more deliveries
 * doubtful whenever the network pauses, and each of them costs an attempt and requests to all peers.
 */
export const ackWaitMs = 10_000
/** Longer than any delay. Most counts are removed with their job, except if the consumer is lost just then. */
const requeueCountRetentionMs = 400 * 86_400_000
/** Shortest time that outcomes are kept, so that a job whose acknowledgement was lost is known to be done. */
const minOutcomeRetentionMs = 6 * ackWaitMs
const leaseRetentionMs = 86_400_000
/** Locks that are held are renewed all the time. When a free one is forgotten, the clock alone makes its token rise. */
const lockRetentionMs = 86_400_000
/**
 * Messages that are kept of a lock, schedule or value: more than processes that want to change it at the same moment.
 * See `storeAfter` in `messages.ts`.
 */
const maxHistoryPerSubject = 64
/** Consumers that are created at a time. The server reads all jobs for each, so many requests at once time out. */
const maxConcurrentCreations = 2

/** Streams that are created on first use. */
type OptionalStream = 'locks' | 'schedules' | 'after' | 'values'
type NewStream = Partial<StreamConfig> & { name: string; subjects: string[] }

/** The streams and consumers of a queue, which are created when they are missing. */
export class Streams {
  readonly #nc: NatsConnection
  readonly #jsm: JetStreamManager
  readonly #messages: StreamClient
  readonly #keepMs: number
  /** Names of consumers that exist, by service. */
  readonly #consumers = new Map<string, Promise<string>>()
  readonly #creations = new Semaphore({ maxHolders: maxConcurrentCreations })
  /** The stream for leases. It is in memory, so a server without replicas loses it when it stops. */
  #leaseStream: NewStream | undefined
  #optionalStreams: readonly NewStream[] = []
  /** Those that this process uses. */
  readonly #usedStreams = new Map<OptionalStream, Promise<void>>()
  #replicas = 1
  #restoring: Promise<void> | undefined

  constructor(nc: NatsConnection, jsm: JetStreamManager, messages: StreamClient, keepMs: number) {
    this.#nc = nc
    this.#jsm = jsm
    this.#messages = messages
    this.#keepMs = keepMs
    messages.restore = () => (this.#restoring ??= this.#restore())
    // another process, or an operator, may add replicas at any time
    nc.subscribe('$JS.EVENT.ADVISORY.STREAM.UPDATED.*', {
      callback: (_, { subject }) => {
        const name = subject.split('.').at(-1) as string
        if (messages.owns(name)) this.#inspect(name).catch((error: unknown) => log('%s: %O', name, error))
      },
    })
  }

  /**
   * Creates missing streams. Existing ones keep the settings of their operator, but get at least this many replicas and
   * keep outcomes at least as long as this queue promises its users.
   */
  async prepare(replicas: number): Promise<void> {
    this.#replicas = replicas
    // the cluster may be electing a leader just now
    this.#messages.isReplicated ||= replicas > 1
    for (const stream of await this.#buildStreamConfigs()) await this.#withRetry(() => this.#ensure(stream))
  }

  /** Creates a stream that not every queue has. */
  ensureOptional(kind: OptionalStream): Promise<void> {
    let used = this.#usedStreams.get(kind)
    if (used === undefined) {
      const stream = this.#optionalStreams.find(({ name }) => name === this.#messages.stream(kind)) as NewStream
      used = this.#withRetry(() => this.#ensure(stream))
      this.#usedStreams.set(kind, used)
      used.catch(() => this.#usedStreams.delete(kind))
    }
    return used
  }

  /**
   * The sequence number of the last job that existed when the server started. Resolves to Infinity if the server does
   * not answer, so that all jobs are doubtful.
   *
   * A killed server forgets what it had not yet written: deliveries and acknowledgements. The stream for leases is lost
   * as well, so the first process that finds it empty repeats the last removals, and then stores the number in it.
   */
  async lastBeforeStart(): Promise<number> {
    try {
      await this.#prepareLeases()
      for (;;) {
        const known = await this.#messages.last('leases', 'started')
        if (known !== undefined) return Number(new TextDecoder().decode(known.data))
        await this.#messages.replayRemovals().catch((error: unknown) => log('tombstones: %O', error))
        const last = await this.#messages.lastSequence('jobs')
        await this.#messages.publish(['started'], Buffer.from(String(last)), {}, { lastSubjectSequence: 0 })
      }
    } catch (error) {
      log('%O', error)
      return Infinity
    }
  }

  /** The server has lost streams, and their consumers with them. */
  async #restore(): Promise<void> {
    try {
      this.clearConsumerCache()
      await this.prepare(this.#replicas)
      await this.#prepareLeases()
      const used = [...this.#usedStreams.keys()]
      this.#usedStreams.clear()
      for (const kind of used) await this.ensureOptional(kind)
    } finally {
      this.#restoring = undefined
    }
  }

  async #buildStreamConfigs(): Promise<NewStream[]> {
    const { RetentionPolicy, StorageType, DiscardPolicy } = await import('@nats-io/jetstream')
    const messages = this.#messages
    const common = { num_replicas: this.#replicas, allow_direct: true, discard: DiscardPolicy.New }
    const last = { ...common, max_msgs_per_subject: 1, discard: DiscardPolicy.Old }
    // see the engine's `watch`
    const republished = (src: string, ...dest: string[]) => ({
      republish: { src, dest: messages.subject('told', ...dest) },
    })
    const [dead, outcome] = [messages.subject('dead', '*', '*'), messages.subject('outcome', '*')]
    const streams: NewStream[] = [
      {
        ...common,
        name: messages.stream('jobs'),
        subjects: [messages.subject('job', '*', '*')],
        retention: RetentionPolicy.Workqueue,
      },
      {
        ...last,
        name: messages.stream('dead'),
        subjects: [dead],
        ...republished(dead, '{{wildcard(2)}}', '{{wildcard(1)}}'),
      },
      {
        ...last,
        name: messages.stream('outcomes'),
        subjects: [outcome, messages.subject('fading', '*', '*')],
        max_age: msToNanos(Math.max(this.#keepMs, minOutcomeRetentionMs)),
        duplicate_window: msToNanos(1_000),
        ...republished(outcome, '{{wildcard(1)}}', 'done'),
      },
      { ...last, name: messages.stream('blobs'), subjects: [messages.subject('blob', '*', '*')] },
      {
        ...last,
        name: messages.stream('hops'),
        subjects: [messages.subject('hops', '*')],
        max_age: msToNanos(requeueCountRetentionMs),
      },
    ]
    this.#leaseStream = {
      ...last,
      name: messages.stream('leases'),
      subjects: [messages.subject('lease', '*', '*', '*'), messages.subject('started')],
      storage: StorageType.Memory,
      max_age: msToNanos(leaseRetentionMs),
    }
    const lock = messages.subject('lock', '*')
    const history = { ...last, max_msgs_per_subject: maxHistoryPerSubject }
    this.#optionalStreams = [
      {
        ...history,
        name: messages.stream('locks'),
        subjects: [lock],
        max_age: msToNanos(lockRetentionMs),
        republish: { src: lock, dest: messages.subject('locked', '{{wildcard(1)}}') },
      },
      { ...history, name: messages.stream('schedules'), subjects: [messages.subject('schedule', '*')] },
      {
        ...last,
        name: messages.stream('after'),
        subjects: [messages.subject('after', '*', '*')],
        max_age: msToNanos(requeueCountRetentionMs),
      },
      {
        // values are many and large, and only replicas need their history
        ...(this.#replicas > 1 || this.#nc.info?.cluster ? history : last),
        name: messages.stream('values'),
        subjects: [messages.subject('value', '*', '*')],
      },
    ]
    return streams
  }

  async #prepareLeases(): Promise<void> {
    const leases = this.#leaseStream
    if (leases !== undefined) await this.#withRetry(() => this.#ensure(leases))
  }

  #withRetry(act: () => Promise<void>): Promise<void> {
    return this.#messages.withRetry(act, { restores: false })
  }

  /** Creates a stream if it is missing, and updates one that does not satisfy this queue. */
  async #ensure(stream: NewStream): Promise<void> {
    const { name, republish } = stream
    const info = await this.#inspect(name).catch((error: unknown) => {
      if (errorCodeOf(error) !== ServerCode.noStream) throw error
      return this.#create(stream)
    })
    const update = getRequiredUpdate(stream, info)
    if (update !== undefined) await this.#jsm.streams.update(name, update)
    if (republish === undefined || info.config.republish?.dest === republish.dest) return
    throw new TelepathineError('ERR_QUEUE', `stream ${name} must republish ${republish.src} to ${republish.dest}`)
  }

  async #inspect(name: string): Promise<StreamInfo> {
    const info = await this.#jsm.streams.info(name)
    this.#messages.isReplicated ||= info.config.num_replicas > 1
    return info
  }

  async #create(stream: NewStream): Promise<StreamInfo> {
    const messages = this.#messages
    if (stream.name === messages.stream('jobs')) {
      // sequence numbers start again, so what is stored under the old ones is invalid
      for (const [kind, subject] of [
        ['hops', 'hops.*'],
        ['leases', 'started'],
      ] as const) {
        await this.#jsm.streams
          .purge(messages.stream(kind), { filter: messages.subject(subject) })
          .catch(ignoreMissingStream)
      }
    }
    await this.#jsm.streams.add(stream)
    return this.#inspect(stream.name)
  }

  /** Makes {@link Streams.consumer} look for each consumer again, as the server may have lost them. */
  clearConsumerCache(): void {
    this.#consumers.clear()
  }

  /** Resolves to the name of a service's consumer, which is created if it is missing. */
  consumer(service: string): Promise<string> {
    let ensured = this.#consumers.get(service)
    if (ensured === undefined) {
      ensured = this.#ensureConsumer(service)
      this.#consumers.set(service, ensured)
      ensured.catch(() => this.#consumers.delete(service))
    }
    return ensured
  }

  async #ensureConsumer(service: string): Promise<string> {
    const { AckPolicy, DeliverPolicy } = await import('@nats-io/jetstream')
    const name = createHash('sha256').update(service).digest('hex').slice(0, 32)
    const stream = this.#messages.stream('jobs')
    await this.#messages.withRetry(() =>
      this.#jsm.consumers.info(stream, name).catch((error: unknown) => {
        if (errorCodeOf(error) !== ServerCode.noConsumer) throw error
        return this.#creations.run(() =>
          this.#jsm.consumers.add(stream, {
            durable_name: name,
            description: encodeName(service),
            filter_subject: this.#messages.subject('job', encodeName(service), '*'),
            ack_policy: AckPolicy.Explicit,
            deliver_policy: DeliverPolicy.All,
            ack_wait: msToNanos(ackWaitMs),
            max_deliver: -1,
            // without a limit: jobs that were returned with a delay count as unacknowledged, and would block all others
            max_ack_pending: -1,
            max_waiting: 8_192,
          }),
        )
      }),
    )
    return name
  }

  async consumerInfo(service: string): Promise<ConsumerInfo> {
    const name = await this.consumer(service)
    return this.#messages.withRetry(() => this.#jsm.consumers.info(this.#messages.stream('jobs'), name))
  }

  listConsumers(kind: StreamKind): Promise<ConsumerInfo[]> {
    return this.#messages.withRetry(async () => {
      const all: ConsumerInfo[] = []
      for await (const info of this.#jsm.consumers.list(this.#messages.stream(kind))) all.push(info)
      return all
    })
  }

  /**
   * Creates a consumer for the dead letters of a service that never requests any. The server counts what is pending for
   * it, which is much faster than a list of their subjects.
   */
  async createDeadLetterCounter(name: string, service: string): Promise<ConsumerInfo> {
    const { AckPolicy, DeliverPolicy } = await import('@nats-io/jetstream')
    return this.#messages.withRetry(() =>
      this.#jsm.consumers.add(this.#messages.stream('dead'), {
        durable_name: name,
        filter_subject: this.#messages.subject('dead', encodeName(service), '*'),
        ack_policy: AckPolicy.None,
        deliver_policy: DeliverPolicy.All,
      }),
    )
  }
}

/**
 * The settings in which a stream offers less than wanted, or undefined.
 *
 * @throws TelepathineError `ERR_QUEUE` for replicas without a cluster: a single server accepts any number, and has none
 */
function getRequiredUpdate(wanted: NewStream, { config, cluster }: StreamInfo): Partial<StreamConfig> | undefined {
  const { num_replicas: replicas = 1, max_age: maxAge = 0, max_msgs_per_subject: history = 1 } = wanted
  if (replicas > 1 && !cluster?.name) {
    throw new TelepathineError('ERR_QUEUE', `replicas must be 1 on a server without a cluster, got ${replicas}`)
  }
  // 0 keeps messages without a time limit
  const isShort = config.max_age > 0 && config.max_age < maxAge
  // the stream was created before its server joined a cluster
  const lacksHistory = config.max_msgs_per_subject === 1 && history > 1
  if (!isShort && !lacksHistory && config.num_replicas >= replicas) return undefined
  return {
    num_replicas: Math.max(config.num_replicas, replicas),
    max_age: isShort ? maxAge : config.max_age,
    ...(lacksHistory && { max_msgs_per_subject: history }),
  }
}

function ignoreMissingStream(error: unknown): void {
  if (errorCodeOf(error) !== ServerCode.noStream) throw error
}

/** Encodes any text as one token of a subject. */
export function encodeName(name: string): string {
  return Buffer.from(name).toString('base64url')
}

/** The name that a subject ends with. */
export function decodeLastToken(subject: string): string {
  return decodeName(subject.split('.').at(-1) as string)
}

export function decodeName(token: string): string {
  return Buffer.from(token, 'base64url').toString()
}
