import { createHash } from 'node:crypto'
import type { ConsumerInfo, JetStreamManager, StreamConfig, StreamInfo } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import { failureRetentionMs } from '../dependencies.js'
import { ServerCode } from './codes.js'
import type { StreamClient, StreamKind } from './messages.js'
import { msToNanos } from './puller.js'
import { Semaphore } from '../../common/async/semaphore.js'

const log = createDebug('telepathine:queue')

/**
 * The server redelivers a job if its acknowledgment deadline isn't extended for this long. A shorter time would cause
 * more possible redeliveries whenever the network stalls, and each of those costs an attempt and a request to every
 * peer.
 */
export const ackWaitMs = 10_000
/**
 * The TTL of a job's saved requeue counts. The counts are normally deleted when the job finishes, so this only cleans
 * up after a consumer that died before deleting them. It must exceed the longest job delay. Dependency links have the
 * same TTL.
 */
const requeueCountRetentionMs = 400 * 86_400_000
/**
 * Minimum retention for outcomes, so that a job whose acknowledgment was lost is recognized as finished when it is
 * redelivered.
 */
const minOutcomeRetentionMs = 6 * ackWaitMs
const leaseRetentionMs = 86_400_000
/**
 * How long the state of an unused lock is retained. A held lock never expires this way, because it is renewed
 * continually. Once the state has expired, the last fencing token is forgotten, and only the system clock ensures that
 * the next one is higher.
 */
const lockRetentionMs = 86_400_000
/**
 * How many messages are kept for each lock and schedule, and for each value if its stream can be replicated.
 * Compare-and-set reads this history to find the winning write (see `storeAfter` in `messages.ts`), so it must exceed
 * the number of concurrent writers.
 */
const maxHistoryPerSubject = 64
/**
 * Maximum number of consumers to create concurrently. The server reads all jobs for each one, so too many concurrent
 * requests would time out.
 */
const maxConcurrentConsumerSetups = 2

/** Streams that are created on first use. */
type OptionalStream = 'locks' | 'schedules' | 'after' | 'values'
type NewStream = Partial<StreamConfig> & { name: string; subjects: string[] }

/** Manages the streams and consumers of a queue, and creates them when they are missing. */
export class QueueStreams {
  readonly #nc: NatsConnection
  readonly #jsm: JetStreamManager
  readonly #streamClient: StreamClient
  readonly #keepMs: number
  /** The names of the consumers that are known to exist, by job name. */
  readonly #consumerNames = new Map<string, Promise<string>>()
  readonly #creationSemaphore = new Semaphore({ maxHolders: maxConcurrentConsumerSetups })
  /**
   * The configuration of the stream that lists the jobs that each process holds. The stream is in memory, so a server
   * without replicas loses it when it stops.
   */
  #leaseStream: NewStream | undefined
  #optionalStreams: readonly NewStream[] = []
  /** The optional streams that this process uses. */
  readonly #usedStreams = new Map<OptionalStream, Promise<void>>()
  #replicas = 1
  #pendingRestore: Promise<void> | undefined

  constructor(nc: NatsConnection, jsm: JetStreamManager, messages: StreamClient, keepMs: number) {
    this.#nc = nc
    this.#jsm = jsm
    this.#streamClient = messages
    this.#keepMs = keepMs
    messages.restoreStreams = () => (this.#pendingRestore ??= this.#recreateStreams())
    // Watch for stream updates, because another process or an operator may add replicas at any time.
    nc.subscribe('$JS.EVENT.ADVISORY.STREAM.UPDATED.*', {
      callback: (_, { subject }) => {
        const name = subject.split('.').at(-1) as string
        if (messages.ownsStream(name)) this.#fetchStreamInfo(name).catch((error: unknown) => log('%s: %O', name, error))
      },
    })
  }

  /**
   * Creates missing streams. Existing streams keep any settings that an operator has changed. They are only updated to
   * have at least `replicas` replicas, and to retain messages as long as this queue needs them, such as outcomes for
   * the `keep` time.
   */
  async prepare(replicas: number): Promise<void> {
    this.#replicas = replicas
    // Set this flag first, because it selects the longer retry timeout and the cluster may be electing a leader right
    // now.
    this.#streamClient.isReplicated ||= replicas > 1
    for (const stream of await this.#buildStreamConfigs()) await this.#withRetry(() => this.#ensureStream(stream))
  }

  /** Creates an optional stream if it doesn't exist yet. */
  ensureOptionalStream(kind: OptionalStream): Promise<void> {
    const ensure = (): Promise<void> => {
      const stream = this.#optionalStreams.find(({ name }) => name === this.#streamClient.streamName(kind)) as NewStream
      return this.#ensureStream(stream)
    }
    return this.#withRetry(() => shareAttempt(this.#usedStreams, kind, ensure))
  }

  /**
   * Resolves to the sequence number of the last job that existed when the server started. Jobs up to that number may be
   * redeliveries, because a killed server loses the deliveries and acknowledgments that it hadn't written yet. If the
   * server doesn't respond, the result is Infinity, which covers all jobs.
   *
   * The number is kept in the in-memory stream for leases, which a restart clears. The first process that finds the
   * number missing repeats any message removals that the server may have lost, and then stores the new number.
   */
  async getLastSeqBeforeStart(): Promise<number> {
    try {
      await this.#ensureLeaseStream()
      for (;;) {
        const known = await this.#streamClient.last('leases', 'started')
        if (known !== undefined) return Number(new TextDecoder().decode(known.data))
        await this.#streamClient.replayRemovals().catch((error: unknown) => log('tombstones: %O', error))
        const last = await this.#streamClient.lastSequence('jobs')
        await this.#streamClient.publish(['started'], Buffer.from(String(last)), {}, { lastSubjectSequence: 0 })
      }
    } catch (error) {
      log('%O', error)
      return Infinity
    }
  }

  /** Recreates the streams after the server has lost them, along with their consumers. */
  async #recreateStreams(): Promise<void> {
    try {
      this.clearConsumerCache()
      await this.prepare(this.#replicas)
      await this.#ensureLeaseStream()
      const used = [...this.#usedStreams.keys()]
      this.#usedStreams.clear()
      for (const kind of used) await this.ensureOptionalStream(kind)
    } finally {
      this.#pendingRestore = undefined
    }
  }

  async #buildStreamConfigs(): Promise<NewStream[]> {
    const { RetentionPolicy, StorageType, DiscardPolicy } = await import('@nats-io/jetstream')
    const messages = this.#streamClient
    const common = { num_replicas: this.#replicas, allow_direct: true, discard: DiscardPolicy.New }
    const last = { ...common, max_msgs_per_subject: 1, discard: DiscardPolicy.Old }
    // Outcomes and dead letters are republished for the engine's `watch` method.
    const republished = (src: string, ...dest: string[]) => ({
      republish: { src, dest: messages.subject('told', ...dest) },
    })
    const [dead, outcome] = [messages.subject('dead', '*', '*'), messages.subject('outcome', '*')]
    const streams: NewStream[] = [
      {
        ...common,
        name: messages.streamName('jobs'),
        subjects: [messages.subject('job', '*', '*')],
        retention: RetentionPolicy.Workqueue,
      },
      {
        ...last,
        name: messages.streamName('dead'),
        subjects: [dead],
        ...republished(dead, '{{wildcard(2)}}', '{{wildcard(1)}}'),
      },
      {
        ...last,
        name: messages.streamName('outcomes'),
        subjects: [outcome, messages.subject('fading', '*', '*')],
        max_age: msToNanos(Math.max(this.#keepMs, minOutcomeRetentionMs)),
        duplicate_window: msToNanos(1_000),
        ...republished(outcome, '{{wildcard(1)}}', 'done'),
      },
      { ...last, name: messages.streamName('blobs'), subjects: [messages.subject('blob', '*', '*')] },
      {
        ...last,
        name: messages.streamName('hops'),
        subjects: [messages.subject('hops', '*')],
        max_age: msToNanos(requeueCountRetentionMs),
      },
      {
        ...last,
        name: messages.streamName('failures'),
        subjects: [messages.subject('failure', '*')],
        max_age: msToNanos(this.#keepMs + failureRetentionMs),
      },
    ]
    this.#leaseStream = {
      ...last,
      name: messages.streamName('leases'),
      subjects: [messages.subject('lease', '*', '*', '*'), messages.subject('started')],
      storage: StorageType.Memory,
      max_age: msToNanos(leaseRetentionMs),
    }
    const lock = messages.subject('lock', '*')
    const history = { ...last, max_msgs_per_subject: maxHistoryPerSubject }
    this.#optionalStreams = [
      {
        ...history,
        name: messages.streamName('locks'),
        subjects: [lock],
        max_age: msToNanos(lockRetentionMs),
        republish: { src: lock, dest: messages.subject('locked', '{{wildcard(1)}}') },
      },
      { ...history, name: messages.streamName('schedules'), subjects: [messages.subject('schedule', '*')] },
      {
        ...last,
        name: messages.streamName('after'),
        subjects: [messages.subject('after', '*', '*')],
        max_age: msToNanos(requeueCountRetentionMs),
      },
      {
        // Values can be numerous and large, so keep their history only if the stream can be replicated, in which case
        // compare-and-set needs it.
        ...(this.#replicas > 1 || this.#nc.info?.cluster ? history : last),
        name: messages.streamName('values'),
        subjects: [messages.subject('value', '*', '*')],
      },
    ]
    return streams
  }

  async #ensureLeaseStream(): Promise<void> {
    const leases = this.#leaseStream
    if (leases !== undefined) await this.#withRetry(() => this.#ensureStream(leases))
  }

  #withRetry(act: () => Promise<void>): Promise<void> {
    return this.#streamClient.withRetry(act, { restores: false })
  }

  /** Creates a stream if it is missing, or updates it if its settings are insufficient for this queue. */
  async #ensureStream(stream: NewStream): Promise<void> {
    const { name, republish } = stream
    const info = await this.#fetchStreamInfo(name).catch((error: unknown) => {
      if (errorCodeOf(error) !== ServerCode.noStream) throw error
      return this.#createStream(stream)
    })
    const update = getRequiredUpdate(stream, info)
    if (update !== undefined) await this.#jsm.streams.update(name, update)
    if (republish === undefined || info.config.republish?.dest === republish.dest) return
    throw new TelepathineError('ERR_QUEUE', `stream ${name} must republish ${republish.src} to ${republish.dest}`)
  }

  async #fetchStreamInfo(name: string): Promise<StreamInfo> {
    const info = await this.#jsm.streams.info(name)
    this.#streamClient.isReplicated ||= info.config.num_replicas > 1
    return info
  }

  async #createStream(stream: NewStream): Promise<StreamInfo> {
    const messages = this.#streamClient
    if (stream.name === messages.streamName('jobs')) {
      // Sequence numbers restart in a new jobs stream, so purge the data that refers to the old ones.
      for (const [kind, subject] of [
        ['hops', 'hops.*'],
        ['leases', 'started'],
      ] as const) {
        await this.#jsm.streams
          .purge(messages.streamName(kind), { filter: messages.subject(subject) })
          .catch(ignoreMissingStream)
      }
    }
    await this.#jsm.streams.add(stream)
    return this.#fetchStreamInfo(stream.name)
  }

  /** Makes {@link QueueStreams.consumer} look up each consumer again, because the server may have lost them. */
  clearConsumerCache(): void {
    this.#consumerNames.clear()
  }

  /** Creates the consumer for a job name if it is missing, and resolves to the consumer's name. */
  consumer(service: string): Promise<string> {
    const ensure = (): Promise<string> => this.#ensureConsumer(service)
    return this.#streamClient.withRetry(() => shareAttempt(this.#consumerNames, service, ensure))
  }

  async #ensureConsumer(service: string): Promise<string> {
    const { AckPolicy, DeliverPolicy } = await import('@nats-io/jetstream')
    const name = createHash('sha256').update(service).digest('hex').slice(0, 32)
    const stream = this.#streamClient.streamName('jobs')
    await this.#jsm.consumers.info(stream, name).catch((error: unknown) => {
      if (errorCodeOf(error) !== ServerCode.noConsumer) throw error
      return this.#creationSemaphore.run(() =>
        this.#jsm.consumers.add(stream, {
          durable_name: name,
          description: encodeName(service),
          filter_subject: this.#streamClient.subject('job', encodeName(service), '*'),
          ack_policy: AckPolicy.Explicit,
          deliver_policy: DeliverPolicy.All,
          ack_wait: msToNanos(ackWaitMs),
          max_deliver: -1,
          // Don't limit unacknowledged messages. The server treats jobs that were requeued with a delay as
          // unacknowledged, so they would use up the limit and block all other jobs.
          max_ack_pending: -1,
          max_waiting: 8_192,
        }),
      )
    })
    return name
  }

  async consumerInfo(service: string): Promise<ConsumerInfo> {
    const name = await this.consumer(service)
    return this.#streamClient.withRetry(() => this.#jsm.consumers.info(this.#streamClient.streamName('jobs'), name))
  }

  listConsumers(kind: StreamKind): Promise<ConsumerInfo[]> {
    return this.#streamClient.withRetry(async () => {
      const all: ConsumerInfo[] = []
      for await (const info of this.#jsm.consumers.list(this.#streamClient.streamName(kind))) all.push(info)
      return all
    })
  }

  /**
   * Creates a JetStream consumer whose only purpose is to count a job name's dead letters. It never pulls a message, so
   * its pending count is the number of dead letters. Reading that count is much faster than listing their subjects.
   */
  async createDeadLetterCounter(name: string, service: string): Promise<ConsumerInfo> {
    const { AckPolicy, DeliverPolicy } = await import('@nats-io/jetstream')
    return this.#streamClient.withRetry(() =>
      this.#jsm.consumers.add(this.#streamClient.streamName('dead'), {
        durable_name: name,
        filter_subject: this.#streamClient.subject('dead', encodeName(service), '*'),
        ack_policy: AckPolicy.None,
        deliver_policy: DeliverPolicy.All,
      }),
    )
  }
}

/**
 * Returns the update that a stream needs to meet the wanted settings, or undefined if it already meets them.
 *
 * @throws TelepathineError `ERR_QUEUE` if replicas are requested without a cluster, because a single server would
 *   accept the setting but not replicate
 */
function getRequiredUpdate(wanted: NewStream, { config, cluster }: StreamInfo): Partial<StreamConfig> | undefined {
  const { num_replicas: replicas = 1, max_age: maxAge = 0, max_msgs_per_subject: history = 1 } = wanted
  if (replicas > 1 && !cluster?.name) {
    throw new TelepathineError('ERR_QUEUE', `replicas must be 1 on a server without a cluster, got ${replicas}`)
  }
  // A `max_age` of 0 retains messages forever.
  const isShort = config.max_age > 0 && config.max_age < maxAge
  // A stream keeps only one message per subject if it was created before its server joined a cluster.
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

/** Encodes any string as a single segment of a NATS subject. */
export function encodeName(name: string): string {
  return Buffer.from(name).toString('base64url')
}

/** Decodes the name in the last segment of a NATS subject. */
export function decodeLastSegment(subject: string): string {
  return decodeName(subject.split('.').at(-1) as string)
}

export function decodeName(token: string): string {
  return Buffer.from(token, 'base64url').toString()
}

/**
 * Returns the pending or successful attempt for a key, or starts a new one. Callers share single attempts but retry
 * separately, so that a late caller doesn't inherit the deadline of an earlier one.
 */
function shareAttempt<K, T>(attempts: Map<K, Promise<T>>, key: K, start: () => Promise<T>): Promise<T> {
  let attempt = attempts.get(key)
  if (attempt === undefined) {
    attempt = start()
    attempts.set(key, attempt)
    attempt.catch(() => attempts.delete(key))
  }
  return attempt
}
