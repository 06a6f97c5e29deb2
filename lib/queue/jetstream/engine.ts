/**
 * The NATS JetStream engine. Jobs are messages in a work queue stream, each with its own subject, and are delivered by
 * one pull consumer per job name. Additional streams hold the state that the server doesn't track, as the last message
 * on a subject:
 *
 * ```
 * <name>.job.<service>.<token>     a job, until it is acknowledged
 * <name>.dead.<service>.<token>    a dead letter, consisting of the outcome and the job
 * <name>.outcome.<token>           an outcome, kept for a limited time
 * <name>.fading.<id>.<n>           chunks of a large result, kept as long as outcomes
 * <name>.fading.=<stream>.<seq>    the tombstone of a removed message, kept as long as outcomes; see `messages.ts`
 * <name>.told.<token>.…            republished outcomes and dead letters; not stored
 * <name>.blob.<id>.<n>             chunks of a large input
 * <name>.hops.<seq>                how many times the job with this sequence number was requeued without using an
 *                                  attempt, and its last failed attempt
 * <name>.lease.<peer>.<id>.<n>     the deliveries that a process holds, in chunks; stored in memory
 * <name>.started                   the sequence number of the last job when the server started; stored in memory
 * <name>.life.<id>                 a liveness check, to which the engine's thread responds while the process is alive
 * <name>.lock.<lock>               the holder of a lock; see `locks.ts`
 * <name>.locked.<lock>             republished lock changes; not stored
 * <name>.lock.=time                messages whose timestamps reveal the server's time
 * <name>.holder.<holder>           a liveness check, to which a lock request responds while it holds its lock
 * <name>.schedule.<name>           a schedule; see `records.ts`
 * <name>.value.<group>.<key>       a value; see `values.ts`
 * <name>.failure.<token>           a job that has failed, kept longer than its outcome; see `waits.ts`
 * <name>.after.…                   job dependencies; see `waits.ts`
 * <name>.rules                     announces a changed pause state or rate limit; not stored; see `job-controls.ts`
 * <name>.cancelled                 announces a cancelled job; not stored
 * ```
 *
 * **Job ownership.** The engine's thread extends the acknowledgment deadline of all its deliveries every quarter of
 * `ackWaitMs`, so a peer with a blocked event loop keeps its jobs. JetStream doesn't report broken connections, so each
 * process also publishes which jobs it holds. When cluster membership reports a peer as dead, the others check whether
 * its thread still responds; see `leases.ts`.
 *
 * **Possible redeliveries.** The server can't distinguish a dead process from a lost connection, so any redelivered job
 * may still be running elsewhere. A killed server also loses its most recent deliveries and acknowledgments, and
 * delivers those jobs as if for the first time. All jobs that existed when the server started are therefore treated as
 * possible redeliveries. A killed server can also restore finished jobs that it never delivers; see `stale-jobs.ts`.
 *
 * **One outcome per job.** The server stores an outcome only if the token doesn't have one yet. If a cancellation races
 * with a result, the first one wins.
 *
 * **Messages per job.** The job is published, confirmed and delivered. Its outcome is then published and confirmed, and
 * the job is acknowledged. Nothing waits for the acknowledgment, because if it is lost, the next consumer finds the
 * outcome.
 */
import type { JetStreamManager } from '@nats-io/jetstream'
import type { MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { refSystemTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import { decodeDeadLetter } from '../dead-letter.js'
import type {
  AddResult,
  AttemptCounting,
  DeadLetter,
  Delivery,
  QueueDepth,
  DiscardResult,
  Engine,
  EngineConsumer,
  EngineControl,
  EngineLocks,
  EngineRecords,
  EngineSettings,
  EngineValues,
  FoundJob,
  PageOptions,
  NewJob,
  OutcomeListener,
} from '../engine.js'
import { describeConnectionError } from '../unreachable.js'
import { startWatch } from '../watch.js'
import { isNoResponders } from './codes.js'
import { readDeadLetters } from './dead-letters.js'
import { StreamDeliveries } from './deliveries.js'
import { Leases } from './leases.js'
import { StaleJobCleaner } from './stale-jobs.js'
import { StreamLocks } from './locks.js'
import { abortInterruptedLogins } from './reconnects.js'
import { StreamRecords } from './records.js'
import {
  StreamClient,
  onlyIfFirst,
  withRetry,
  retryTimeoutMs,
  type StoredMessage,
  requestTimeoutMs,
} from './messages.js'
import { StreamJobControls } from './job-controls.js'
import { decodeName, encodeName, QueueStreams } from './streams.js'
import { parseUrl, withoutCredentials } from './url.js'
import { StreamValues } from './values.js'
import { StreamDependencies } from './waits.js'

/**
 * Reconnect indefinitely, even if the server rejects the credentials, because an operator may still be configuring it.
 */
const reconnectOptions = {
  maxReconnectAttempts: -1,
  reconnectTimeWait: 250,
  ignoreAuthErrorAbort: true,
  timeout: retryTimeoutMs,
  pingInterval: 5_000,
}
/**
 * Maximum attempts to publish a job with an idempotency key. A publish is retried if it conflicts with an earlier job
 * with that key, but that job turns out to be finished.
 */
const maxPublishAttempts = 100
const chunkBytes = 256 << 10
/** The headers on the outcome of a job that was cancelled or discarded. */
const finalHeaders = { Final: '1' }

/**
 * Opens a queue at `nats://[user:password@]host:port[,host:port]…[?replicas=3]`.
 *
 * @param onLost called when the client has permanently given up on the connection, which makes the engine unusable
 */
export async function open(
  url: string,
  settings: EngineSettings,
  onLost: (why: Error) => void = () => undefined,
): Promise<Engine> {
  const { connect, headers } = await import('@nats-io/transport-node')
  const { options, replicas } = parseUrl(url)
  let nc: NatsConnection | undefined
  let engine: JetStreamEngine | undefined
  try {
    nc = await connect({ ...options, ...reconnectOptions, noAsyncTraces: true })
    abortInterruptedLogins(nc)
    const jsm = await getJetStreamManager(nc)
    engine = new JetStreamEngine(nc, jsm, headers, settings)
    await engine.prepare(replicas)
    engine.onLost(onLost)
    return engine
  } catch (cause) {
    await (engine ?? nc)?.close()
    const message = `JetStream at ${withoutCredentials(url)} cannot be used: ${describeConnectionError(cause)}`
    throw new TelepathineError('ERR_QUEUE', message, { cause })
  }
}

/**
 * Connects to the JetStream API. Retries while a cluster is still electing its leader, but fails immediately if
 * JetStream isn't enabled.
 */
async function getJetStreamManager(nc: NatsConnection): Promise<JetStreamManager> {
  const { jetstreamManager } = await import('@nats-io/jetstream')
  return withRetry(async () => {
    try {
      return await jetstreamManager(nc, { timeout: requestTimeoutMs })
    } catch (error) {
      // The client doesn't recognize the request's error if it comes from another copy of `@nats-io/nats-core`.
      if (!isNoResponders(error) && (error as Error | undefined)?.name !== 'JetStreamNotEnabled') throw error
      const message = 'JetStream is not enabled: start nats-server with -js, and enable JetStream for this account'
      throw new TelepathineError('ERR_QUEUE', message, { cause: error })
    }
  })
}

/** @internal */
export class JetStreamEngine implements Engine {
  readonly maxPriority = 0
  readonly locks: EngineLocks
  readonly records: EngineRecords
  readonly values: EngineValues
  readonly control: EngineControl = {
    has: (token) => this.#hasJobOrOutcome(token),
    cancel: (token, outcome) => this.#cancel(token, outcome),
    onCancel: (listener) => {
      this.#deliveries.cancelListeners.add(listener)
      return () => void this.#deliveries.cancelListeners.delete(listener)
    },
    rules: () => this.#jobControls.read(),
    setRule: (service, change) => this.#jobControls.set(service, change),
    park: (delivery) => this.#deliveries.park(delivery),
    begin: (delivery) => this.#deliveries.begin(delivery),
    refund: (delivery) => this.#deliveries.refund(delivery),
    readiness: (delivery, after) => this.#deliveries.readiness(delivery, after),
  }
  readonly #nc: NatsConnection
  readonly #streamClient: StreamClient
  readonly #streams: QueueStreams
  readonly #leases: Leases
  readonly #staleJobs: StaleJobCleaner
  readonly #jobControls: StreamJobControls
  readonly #dependencyWaits: StreamDependencies
  readonly #deliveries: StreamDeliveries
  readonly #outcomeListeners = new Set<OutcomeListener>()
  #isClosed = false

  constructor(nc: NatsConnection, jsm: JetStreamManager, newHeaders: () => MsgHdrs, { name, keepMs }: EngineSettings) {
    this.#nc = nc
    this.#streamClient = new StreamClient(nc, jsm, newHeaders, name)
    this.#streams = new QueueStreams(nc, jsm, this.#streamClient, keepMs)
    this.#leases = new Leases(nc, this.#streamClient)
    this.#staleJobs = new StaleJobCleaner(this.#streamClient, this.#streams)
    this.locks = new StreamLocks(nc, this.#streamClient, this.#streams)
    this.records = new StreamRecords(this.#streamClient, this.#streams, (job) => this.add(job))
    this.values = new StreamValues(this.#streamClient, this.#streams)
    this.#jobControls = new StreamJobControls(nc, this.#streamClient, this.records)
    const isUnfinished = async (token: string): Promise<boolean> => (await this.#findUnfinished(token)) !== undefined
    this.#dependencyWaits = new StreamDependencies({
      messages: this.#streamClient,
      streams: this.#streams,
      isUnfinished,
    })
    this.#deliveries = new StreamDeliveries({
      nc,
      messages: this.#streamClient,
      streams: this.#streams,
      leases: this.#leases,
      rules: this.#jobControls,
      records: this.records,
      waits: this.#dependencyWaits,
      outcome: (token) => this.outcome(token),
    })
    void this.#watchConnection()
  }

  /** Creates any missing streams. */
  async prepare(replicas: number): Promise<void> {
    await this.#streams.prepare(replicas)
    await this.#onConnect()
  }

  /**
   * Registers a callback for when the NATS client permanently gives up on the connection. It isn't called if the engine
   * has been closed.
   */
  onLost(lost: (why: Error) => void): void {
    void this.#nc.closed().then((cause) => {
      if (!this.#isClosed) lost(new Error('gave up on the connection to JetStream', { cause }))
    })
  }

  join(peer: string): Promise<void> {
    return this.#leases.join(peer)
  }

  async add(job: NewJob): Promise<AddResult> {
    const { token, service, bytes, isKeyed, after } = job
    await this.#streams.consumer(service)
    const isLinked = after !== undefined && !(isKeyed && (await this.#hasJobOrOutcome(token)))
    const unknown = isLinked ? await this.#dependencyWaits.link({ token, bytes }, after.tokens) : undefined
    const result = await this.#publishJob(job)
    return unknown === undefined ? result : { unknown }
  }

  async #publishJob({ token, service, bytes, delayMs, isKeyed, after }: NewJob): Promise<AddResult> {
    const headers = {
      ...(isKeyed && { Keyed: '1' }),
      ...(after !== undefined && { Waits: String(after.expiresAt) }),
      ...(delayMs > 0 && { Due: String(Date.now() + delayMs) }),
    }
    const subject = ['job', encodeName(service), token]
    if (!isKeyed) {
      await this.#streamClient.publish(subject, bytes, headers, { id: token })
      return 'stored'
    }
    let staleJob: StoredMessage | undefined
    const [earlier, failure] = await Promise.all([this.outcome(token), this.#dependencyWaits.findFailure(token)])
    // The stream rejects a second job with the same idempotency key only while the first job is unfinished, so also
    // check whether the key has an outcome.
    for (let tries = 0, outcome = earlier; outcome === undefined; tries++, outcome = await this.outcome(token)) {
      if (tries === maxPublishAttempts)
        throw new TelepathineError('ERR_QUEUE', `JetStream keeps rejecting the job ${token}`)
      if (
        (await this.#streamClient.publish(subject, bytes, headers, { lastSubjectSequence: staleJob?.seq ?? 0 })) > 0
      ) {
        if (staleJob !== undefined) await this.#streamClient.remove('jobs', staleJob.seq)
        if (failure !== undefined) await this.#dependencyWaits.forgetFailure(token, failure)
        return 'stored'
      }
      staleJob = await this.#streamClient.last('jobs', ...subject)
      if (staleJob !== undefined && !(await this.#staleJobs.isAcknowledged(staleJob))) break
    }
    return 'known'
  }

  consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    return this.#deliveries.consume(service, concurrency, deliver)
  }

  isCurrent(delivery: Delivery): Promise<boolean> {
    return this.#deliveries.isCurrent(delivery)
  }

  finish(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#deliveries.finish(delivery, outcome)
  }

  requeue(delivery: Delivery, delayMs: number, counting: AttemptCounting): Promise<void> {
    return this.#deliveries.requeue(delivery, delayMs, counting)
  }

  bury(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#deliveries.bury(delivery, outcome)
  }

  async outcome(token: string): Promise<Uint8Array | undefined> {
    const [known, letter] = await Promise.all([
      this.#getFinalOutcome(token),
      this.#streamClient.last('dead', 'dead', '*', token),
    ])
    return known === undefined ? letter && decodeDeadLetter(letter.data)?.outcome : known.data
  }

  async #hasJobOrOutcome(token: string): Promise<boolean> {
    // Look for the job before its outcome. The outcome is stored before the job is removed, so this order can't miss
    // both.
    return (await this.#findUnfinished(token)) !== undefined || (await this.outcome(token)) !== undefined
  }

  watch(token: string, listener: OutcomeListener): Promise<() => void> {
    // Subscribe to the republished outcomes rather than the originals, which subscribers may receive before they are
    // stored. A stream republishes only after storing, so any outcome that the lookup below misses arrives here later.
    const subscription = this.#nc.subscribe(this.#streamClient.subject('told', token, '*'), {
      callback: (_, { data, subject }) => {
        // A subject that ends with `done` carries a final outcome. A dead letter's subject ends with its encoded job
        // name, which is never `done`.
        if (subject.endsWith('.done')) return listener(data)
        // This is a dead letter. Report the job's final outcome instead if it has one, because the job may have been
        // cancelled before it failed.
        this.#getFinalOutcome(token).then(
          (known) => listener(known?.data ?? decodeDeadLetter(data)?.outcome),
          () => {
            listener()
          },
        )
      },
    })
    this.#outcomeListeners.add(listener)
    const end = (): void => {
      this.#outcomeListeners.delete(listener)
      subscription.unsubscribe()
    }
    return startWatch(end, this.outcome(token), listener)
  }

  async find(token: string): Promise<FoundJob | undefined> {
    // A job's new state is stored before its previous one is removed, so reading in this order can't miss it.
    const job = await this.#findUnfinished(token)
    const buried = await this.#streamClient.last('dead', 'dead', '*', token)
    const final = await this.#getFinalOutcome(token)
    if (final !== undefined) return { token, state: 'finished', dueAt: undefined, outcome: final.data }
    const message = buried ?? job
    if (message === undefined) return undefined
    const known = { token, service: decodeName(message.subject.split('.').at(-2) as string), dueAt: undefined }
    const letter = buried && decodeDeadLetter(buried.data)
    if (letter !== undefined) return { ...known, state: 'dead', bytes: letter.job, outcome: letter.outcome }
    // A job that has been delivered may be running, or may have been requeued.
    const { delivered } = await this.#streams.consumerInfo(known.service)
    return {
      ...known,
      state: 'waiting',
      bytes: message.data,
      ...(message.seq > delivered.stream_seq && { attempts: 0 }),
    }
  }

  async dead(service: string, limit: number, options?: PageOptions): Promise<DeadLetter[]> {
    const subject = this.#streamClient.subject('dead', encodeName(service), '*')
    return (await readDeadLetters(this.#streamClient, subject, limit, options)).map((letter) => ({
      ...letter,
      service,
    }))
  }

  async revive(token: string): Promise<boolean> {
    const message = await this.#streamClient.last('dead', 'dead', '*', token)
    const letter = message && decodeDeadLetter(message.data)
    if (message === undefined || letter === undefined) return false
    const service = message.subject.split('.').at(-2) as string
    const subject = ['job', service, token]
    const [copy, known] = await Promise.all([this.#streamClient.last('jobs', ...subject), this.#getFinalOutcome(token)])
    // The job was cancelled or discarded by a process that exited before removing the dead letter.
    if (known?.headers.has('Final')) return this.#streamClient.remove('dead', message.seq).then(() => false)
    // If the failed job's acknowledgment was lost, the job is still in the stream. It has no attempts left, so remove
    // it.
    const isBuried = copy !== undefined && copy.seq <= Number(message.headers.get('Job'))
    if (isBuried) await this.#streamClient.remove('jobs', copy.seq)
    // Remove the old outcome. Otherwise, the retried job could be mistaken for a duplicate of a finished job.
    if (known !== undefined) await this.#streamClient.remove('outcomes', known.seq)
    await this.#streamClient.publish(subject, letter.job, { Revived: String(message.seq) }, { lastSubjectSequence: 0 })
    // Remove the old dead letter. If the job has already failed again, its new dead letter has replaced the old one,
    // and isn't affected.
    await this.#streamClient.remove('dead', message.seq)
    return true
  }

  async discard(token: string, outcome: Uint8Array): Promise<DiscardResult> {
    const letter = await this.#streamClient.last('dead', 'dead', '*', token)
    if (letter === undefined) return { kind: 'missing' }
    await this.#streamClient.publish(['outcome', token], outcome, finalHeaders, onlyIfFirst)
    await this.#dependencyWaits.propagateFailure({ token, bytes: decodeDeadLetter(letter.data)?.job ?? letter.data })
    return { kind: (await this.#streamClient.remove('dead', letter.seq)) ? 'discarded' : 'missing' }
  }

  async #cancel(token: string, outcome: Uint8Array): Promise<Uint8Array | undefined> {
    const job = await this.#findUnfinished(token)
    if (job === undefined) return undefined
    const isUnfinished = (await this.outcome(token)) === undefined
    if (isUnfinished) await this.#streamClient.publish(['outcome', token], outcome, finalHeaders, onlyIfFirst)
    // Read the outcome back, because the server stores only a job's first outcome. That may be the job's own result, or
    // the outcome from an earlier attempt to cancel it that failed before the steps below.
    const known = await this.#getFinalOutcome(token)
    if (known?.headers.has('Final') !== true) return undefined
    this.#streamClient.send(this.#streamClient.subject('cancelled'), `${token} ${job.seq}`)
    await this.#dependencyWaits.propagateFailure({ token, bytes: job.data })
    await this.#streamClient.remove('jobs', job.seq)
    this.#deliveries.purgeRequeueCounts(job.seq)
    // The job's worker may have made it a dead letter just before the cancellation.
    const letter = await this.#streamClient.last('dead', 'dead', '*', token)
    if (letter !== undefined) await this.#streamClient.remove('dead', letter.seq)
    return isUnfinished ? job.data : undefined
  }

  async depths(): Promise<QueueDepth[]> {
    const [jobs, counters] = await Promise.all([
      this.#streams.listConsumers('jobs'),
      this.#streams.listConsumers('dead'),
    ])
    const counted = new Map(counters.map((counter) => [counter.name, counter]))
    // A server that was killed may still count finished jobs as running, even though they are no longer in the stream.
    const maxHeld =
      (await this.#streamClient.count('jobs')) - jobs.reduce((sum, { num_pending: count }) => sum + count, 0)
    return Promise.all(
      jobs.map(async ({ name, config, num_pending: waiting, num_ack_pending: held }) => {
        const running = Math.max(0, Math.min(held, maxHeld))
        const service = decodeName(config.description ?? '')
        const { num_pending: dead } = counted.get(name) ?? (await this.#streams.createDeadLetterCounter(name, service))
        return { service, waiting, delayed: undefined, running, dead }
      }),
    )
  }

  async putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void> {
    const count = Math.max(1, Math.ceil(bytes.length / chunkBytes))
    // Write the first chunk last, so that its existence proves that all of the others exist.
    for (let at = count - 1; at >= 0; at--) {
      const chunk = bytes.subarray(at * chunkBytes, (at + 1) * chunkBytes)
      await this.#streamClient.publish([expires ? 'fading' : 'blob', id, String(at)], chunk, { Count: String(count) })
    }
  }

  async blob(id: string): Promise<Uint8Array | undefined> {
    for (const [stream, kind] of [
      ['blobs', 'blob'],
      ['outcomes', 'fading'],
    ] as const) {
      const chunks: Uint8Array[] = []
      for (let at = 0, count = 1; at < count; at++) {
        const chunk = await this.#streamClient.last(stream, kind, id, String(at))
        if (chunk === undefined) break
        count = Number(chunk.headers.get('Count'))
        chunks.push(chunk.data)
        if (at === count - 1) return Buffer.concat(chunks)
      }
    }
    return undefined
  }

  async dropBlob(id: string): Promise<void> {
    await this.#streamClient.purge('blobs', this.#streamClient.subject('blob', id, '*'))
  }

  lost(peer: string): void {
    this.#leases.onPeerLost(peer)
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = this.#streamClient.isClosed = true
    this.#jobControls.close()
    await this.#deliveries.close()
    this.#leases.close()
    await settledWithin(refSystemTimers, requestTimeoutMs, [this.#nc.drain()])
    await this.#nc.close()
    this.#streamClient.close()
  }

  // ---- server lookups and connection events

  #getFinalOutcome(token: string): Promise<StoredMessage | undefined> {
    return this.#streamClient.last('outcomes', 'outcome', token)
  }

  /** Looks up a job that is waiting or running. */
  async #findUnfinished(token: string): Promise<StoredMessage | undefined> {
    const job = await this.#streamClient.last('jobs', 'job', '*', token)
    return job === undefined || (await this.#staleJobs.isAcknowledged(job)) ? undefined : job
  }

  /**
   * Finds out which jobs were stored before the server last started, because the server may have forgotten delivering
   * them. Resolves once the in-memory stream for leases exists again.
   */
  async #onConnect(): Promise<void> {
    const lastBeforeStart = this.#streams.getLastSeqBeforeStart()
    this.#deliveries.possibleRedeliveries.onConnect(lastBeforeStart)
    this.#staleJobs.onConnect(lastBeforeStart)
    await lastBeforeStart
  }

  /**
   * Handles disconnects and reconnects. A new connection may lead to another server, or to one that has lost its state.
   */
  async #watchConnection(): Promise<void> {
    for await (const { type } of this.#nc.status()) {
      if (type === 'disconnect') this.#deliveries.onDisconnect()
      if (type === 'disconnect' || type === 'reconnect') this.#jobControls.invalidate()
      if (type !== 'reconnect') continue
      this.#streams.clearConsumerCache()
      void this.#onConnect().then(() => this.#leases.republish())
      this.#deliveries.onReconnect()
      // Outcomes may have been published while the connection was down.
      for (const listener of this.#outcomeListeners) listener()
    }
  }
}
