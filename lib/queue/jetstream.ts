/**
 * The engine for NATS JetStream. Jobs are messages in a work queue stream, each with a subject of its own. One pull
 * consumer per service delivers them. Further streams hold the state that the server does not keep, as the last message
 * of a subject:
 *
 * ```
 * <name>.job.<service>.<token>     a job, until it is acknowledged
 * <name>.dead.<service>.<token>    a dead letter: outcome and job
 * <name>.outcome.<token>           an outcome, for a limited time
 * <name>.fading.<id>.<n>           pieces of a large result, for as long
 * <name>.told.<token>.…            republished outcomes and dead letters; not stored
 * <name>.blob.<id>.<n>             pieces of a large input
 * <name>.hops.<seq>                for the job with that sequence number: how often it was returned without an attempt,
 *                                  and its last failed attempt
 * <name>.lease.<peer>.<life>.<n>   what a process holds, in pieces, in memory
 * <name>.started                   sequence number of the last job when the server started, in memory
 * <name>.life.<life>               answered by the engine's thread as long as the process lives
 * <name>.lock.<lock>               who holds a lock; see `jetstream/locks.ts`
 * <name>.locked.<lock>             republished changes of locks; not stored
 * <name>.lock.=time                messages whose timestamps show the server's time
 * <name>.holder.<holder>           answered while that request holds its lock
 * <name>.schedule.<name>           a schedule; see `jetstream/records.ts`
 * ```
 *
 * **Who holds a job.** The engine's thread extends all its deliveries every quarter of `ackWaitMs`, so a blocked peer
 * keeps its jobs. JetStream does not report broken connections, so each process also publishes what it holds. When
 * membership reports a peer as dead, the others ask for its thread; see `jetstream/leases.ts`.
 *
 * **Doubtful deliveries.** The server cannot tell a lost process from a lost connection, so every repeated delivery is
 * doubtful. A killed server forgets the deliveries and acknowledgements of its last moments, and delivers those jobs as
 * if for the first time. So all jobs that existed when the server started are doubtful as well. It can also bring back
 * finished jobs that it never delivers; see `jetstream/leftovers.ts`.
 *
 * **Messages per job.** The job is published and confirmed, then delivered. Its outcome is published and confirmed,
 * then the job is acknowledged. Nothing waits for the acknowledgement: if it is lost, the next consumer finds the
 * outcome.
 */
import type { JetStreamManager } from '@nats-io/jetstream'
import type { Msg, MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { createDebug } from '../common/debug.js'
import { TelepathineError } from '../gossip/errors.js'
import type {
  DeadLetter, Delivery, Depth, Engine, EngineConsumer, EngineControl, EngineLocks, EngineRecords, EngineSettings,
  NewJob, OutcomeListener,
} from './engine.js'
import { Leases } from './jetstream/leases.js'
import { Leftovers } from './jetstream/leftovers.js'
import { StreamLocks } from './jetstream/locks.js'
import { StreamRecords } from './jetstream/records.js'
import {
  Messages, persist, persistMs, type StoreCondition, type StoredMessage, type StreamKind, tryMs,
} from './jetstream/messages.js'
import { nanos, Puller } from './jetstream/puller.js'
import { DoubtfulJobs } from './jetstream/doubtfuljobs.js'
import { ackWaitMs, decodeName, encodeName, Streams } from './jetstream/streams.js'
import { parseUrl, withoutLogin } from './jetstream/url.js'
import { decodeDeadLetter, encodeDeadLetter, messageOf, settled, startWatch } from './remote.js'

const log = createDebug('telepathine:queue')

/** How often a delivery is extended within `ackWaitMs`. */
const extensions = 4
/** Pause before a job is examined again when the server did not answer. */
const againMs = 100
/** Reconnects without end, even if the server refuses the login: its operator may still be configuring it. */
const reconnectOptions = {
  maxReconnectAttempts: -1, reconnectTimeWait: 250, ignoreAuthErrorAbort: true, timeout: persistMs,
  pingInterval: 5_000,
}
/** How often a keyed job is published while the job in its place keeps changing. */
const triesMax = 100
const pieceBytes = 256 << 10

interface StreamDelivery extends Delivery {
  /** The subject for acknowledgements. */
  readonly reply: string
  readonly sequence: number
  puller: Puller
  isDoubtful: boolean
  /** How often the job was returned without an attempt. */
  hops: number
  /** The last failed attempt. */
  tried: number
}

/**
 * Opens a queue: `nats://[user:password@]host:port[,host:port]…[?replicas=3]`.
 *
 * @param lost called when the client has given up the connection for good, so that the engine is of no use any more
 */
export async function open(
  url: string, settings: EngineSettings, lost: (why: Error) => void = () => undefined,
): Promise<Engine> {
  const { connect, headers } = await import('@nats-io/transport-node')
  const { options, replicas } = parseUrl(url)
  let nc: NatsConnection | undefined
  let engine: JetStreamEngine | undefined
  try {
    nc = await connect({ ...options, ...reconnectOptions, noAsyncTraces: true })
    const jsm = await managerOf(nc)
    engine = new JetStreamEngine(nc, jsm, headers, settings)
    await engine.prepare(replicas)
    engine.onLost(lost)
    return engine
  } catch (cause) {
    await (engine ?? nc)?.close()
    const where = withoutLogin(url)
    throw new TelepathineError('ERR_QUEUE', `JetStream at ${where} cannot be used: ${messageOf(cause)}`, { cause })
  }
}

/** Waits for a cluster that is still electing its leader, but not for a server without JetStream. */
async function managerOf(nc: NatsConnection): Promise<JetStreamManager> {
  const { jetstreamManager } = await import('@nats-io/jetstream')
  return persist(async () => {
    try {
      return await jetstreamManager(nc, { timeout: tryMs })
    } catch (error) {
      if (!(error instanceof Error) || error.name !== 'JetStreamNotEnabled') throw error
      throw new TelepathineError('ERR_QUEUE', error.message, { cause: error })
    }
  })
}

/** @internal */
export class JetStreamEngine implements Engine {
  readonly priorityMax = 0
  readonly locks: EngineLocks
  readonly records: EngineRecords
  readonly control: EngineControl = {
    has: (token) => this.#has(token),
    cancel: (token, outcome) => this.#cancel(token, outcome),
  }
  readonly #nc: NatsConnection
  readonly #messages: Messages
  readonly #streams: Streams
  readonly #leases: Leases
  readonly #leftovers: Leftovers
  readonly #pullers = new Set<Puller>()
  readonly #held = new Map<number, StreamDelivery>()
  readonly #watches = new Set<OutcomeListener>()
  readonly #extension: NodeJS.Timeout
  readonly #doubtfulJobs = new DoubtfulJobs()
  #ids = 0
  #isClosed = false

  constructor(
    nc: NatsConnection, jsm: JetStreamManager, newHeaders: () => MsgHdrs, { name, keepMs }: EngineSettings,
  ) {
    this.#nc = nc
    this.#messages = new Messages(nc, jsm, newHeaders, name)
    this.#streams = new Streams(nc, jsm, this.#messages, keepMs)
    this.#leases = new Leases(nc, this.#messages)
    this.#leftovers = new Leftovers(this.#messages, this.#streams)
    this.locks = new StreamLocks(nc, this.#messages, this.#streams)
    this.records = new StreamRecords(this.#messages, this.#streams, (job) => this.add(job))
    this.#extension = setInterval(() => this.#extend(), ackWaitMs / extensions)
    void this.#watchConnection()
  }

  /** Creates the streams that are missing. */
  async prepare(replicas: number): Promise<void> {
    await this.#streams.prepare(replicas)
    await this.#connected()
  }

  /** Calls `lost` if the client gives up the connection, unless the engine is closed. */
  onLost(lost: (why: Error) => void): void {
    void this.#nc.closed().then((cause) => {
      if (!this.#isClosed) lost(new Error('the connection to JetStream was given up', { cause }))
    })
  }

  join(peer: string): Promise<void> {
    return this.#leases.join(peer)
  }

  async add({ token, service, bytes, delayMs, isKeyed }: NewJob): Promise<void> {
    await this.#streams.consumer(service)
    const headers = {
      ...(isKeyed && { Keyed: '1' }),
      ...(delayMs > 0 && { Due: String(Date.now() + delayMs) }),
    }
    const subject = ['job', encodeName(service), token]
    if (!isKeyed) return void await this.#publish(subject, bytes, headers, { id: token })
    let leftover: StoredMessage | undefined
    // the stream refuses a second job with the same key, but only until the first one is done
    for (let tries = 0; (await this.outcome(token)) === undefined; tries++) {
      if (tries === triesMax) throw new TelepathineError('ERR_QUEUE', `JetStream keeps refusing the job ${token}`)
      if (await this.#publish(subject, bytes, headers, { lastSubjectSequence: leftover?.seq ?? 0 }) > 0) {
        if (leftover !== undefined) await this.#messages.remove('jobs', leftover.seq)
        return
      }
      leftover = await this.#last('jobs', ...subject)
      if (leftover !== undefined && !(await this.#leftovers.isAcknowledged(leftover))) return
    }
  }

  async consume(
    service: string, concurrency: number, deliver: (delivery: Delivery) => void,
  ): Promise<EngineConsumer> {
    const consumer = await this.#streams.consumer(service)
    // what a stopped consumer still holds, as after a pause, leaves less room for this one
    const running = [...this.#held.values()]
      .filter((held) => held.service === service && !this.#pullers.has(held.puller))
    const puller: Puller = new Puller({
      nc: this.#nc,
      subject: `$JS.API.CONSUMER.MSG.NEXT.${this.#messages.stream('jobs')}.${consumer}`,
      receive: (message) => void this.#received(message, service, puller, deliver),
      restore: () => {
        this.#streams.forgetConsumers()
        return this.#streams.consumer(service)
      },
    }, concurrency - running.length)
    for (const delivery of running) delivery.puller = puller
    this.#pullers.add(puller)
    return {
      stop: async () => {
        await puller.stop()
        this.#pullers.delete(puller)
        // An old server miscounts the deliveries of a returned job if it finds only the ended requests of this puller.
        // A request for the consumer's state makes it drop them.
        await settled(this.#nc.request(`$JS.API.CONSUMER.INFO.${this.#messages.stream('jobs')}.${consumer}`), tryMs)
      },
    }
  }

  async isCurrent({ id }: Delivery): Promise<boolean> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return false
    if (await this.#isInStream(delivery)) return true
    this.#settle(delivery)
    return false
  }

  async finish({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    if (!(await this.#isSettled(delivery))) await this.#publish(['outcome', delivery.token], outcome)
    this.#settle(delivery)
  }

  async requeue({ id, attempt }: Delivery, delayMs: number, isCounted: boolean): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    if (isCounted) delivery.tried = attempt
    else delivery.hops++
    // the server counts every delivery as an attempt, and a killed server may forget its count
    await this.#publish(['hops', String(delivery.sequence)], Buffer.from(`${delivery.hops} ${delivery.tried}`))
    this.#acknowledge(delivery, `-NAK {"delay":${nanos(delayMs)}}`)
    // if the message is lost, the server delivers the job again after `ackWaitMs`
    await settled(this.#nc.flush(), tryMs)
  }

  async bury({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    if (!(await this.#isSettled(delivery))) {
      const subject = ['dead', encodeName(delivery.service), delivery.token]
      await this.#publish(subject, encodeDeadLetter(outcome, delivery.bytes), { Job: String(delivery.sequence) })
    }
    this.#settle(delivery)
  }

  async outcome(token: string): Promise<Uint8Array | undefined> {
    const [known, letter] = await Promise.all([
      this.#last('outcomes', 'outcome', token),
      this.#last('dead', 'dead', '*', token),
    ])
    return known === undefined ? letter && decodeDeadLetter(letter.data)?.outcome : known.data
  }

  async #has(token: string): Promise<boolean> {
    // in this order, as a job's outcome is stored before the job is removed
    return (await this.#unfinished(token)) !== undefined || (await this.outcome(token)) !== undefined
  }

  watch(token: string, listener: OutcomeListener): Promise<() => void> {
    // The server may pass a message to its subscribers before the message is stored. Streams republish outcomes once
    // they are stored, so an outcome that the lookup below does not find arrives here later.
    const subscription = this.#nc.subscribe(this.#messages.subject('told', token, '*'), {
      callback: (_, { data, headers }) => {
        const isDead = headers?.get('Nats-Stream') === this.#messages.stream('dead')
        listener(isDead ? decodeDeadLetter(data)?.outcome : data)
      },
    })
    this.#watches.add(listener)
    const end = (): void => {
      this.#watches.delete(listener)
      subscription.unsubscribe()
    }
    return startWatch(end, this.outcome(token), listener)
  }

  async dead(service: string, limit: number): Promise<DeadLetter[]> {
    const letters: DeadLetter[] = []
    const subject = this.#messages.subject('dead', encodeName(service), '*')
    for (let seq = 1; letters.length < limit;) {
      const next = await this.#messages.next('dead', subject, seq)
      if (next === undefined) break
      const letter = decodeDeadLetter(next.data)
      const token = next.subject.split('.').at(-1) as string
      if (letter !== undefined) letters.push({ token, service, bytes: letter.job, outcome: letter.outcome })
      seq = next.seq + 1
    }
    return letters
  }

  async revive(token: string): Promise<boolean> {
    const message = await this.#last('dead', 'dead', '*', token)
    const letter = message && decodeDeadLetter(message.data)
    if (message === undefined || letter === undefined) return false
    const service = message.subject.split('.').at(-2) as string
    const subject = ['job', service, token]
    const [copy, known] = await Promise.all([
      this.#last('jobs', ...subject), this.#last('outcomes', 'outcome', token),
    ])
    // the buried job itself, if its acknowledgement was lost: it has no attempts left
    const isBuried = copy !== undefined && copy.seq <= Number(message.headers.get('Job'))
    if (isBuried) await this.#messages.remove('jobs', copy.seq)
    // a doubtful delivery of the revived job would be taken for done
    if (known !== undefined) await this.#messages.remove('outcomes', known.seq)
    await this.#publish(subject, letter.job, { Revived: String(message.seq) }, { lastSubjectSequence: 0 })
    // false if the job was buried again meanwhile, which replaced the dead letter
    await this.#messages.remove('dead', message.seq)
    return true
  }

  async discard(token: string, outcome: Uint8Array): Promise<boolean> {
    const letter = await this.#last('dead', 'dead', '*', token)
    if (letter === undefined) return false
    await this.#publish(['outcome', token], outcome)
    return this.#messages.remove('dead', letter.seq)
  }

  async #cancel(token: string, outcome: Uint8Array): Promise<Uint8Array | undefined> {
    const job = await this.#unfinished(token)
    if (job === undefined || (await this.outcome(token)) !== undefined) return undefined
    await this.#publish(['outcome', token], outcome)
    await this.#messages.remove('jobs', job.seq)
    return job.data
  }

  async depths(): Promise<Depth[]> {
    const [jobs, counters] = await Promise.all([this.#streams.consumersOf('jobs'), this.#streams.consumersOf('dead')])
    const counted = new Map(counters.map((counter) => [counter.name, counter]))
    // a server that was killed may still count jobs as running that are done and no longer in the stream
    const heldMax = await this.#messages.count('jobs') - jobs.reduce((sum, { num_pending: count }) => sum + count, 0)
    return Promise.all(jobs.map(async ({ name, config, num_pending: waiting, num_ack_pending: held }) => {
      const running = Math.max(0, Math.min(held, heldMax))
      const service = decodeName(config.description ?? '')
      const { num_pending: dead } = counted.get(name) ?? (await this.#streams.countDead(name, service))
      return { service, waiting, delayed: undefined, running, dead }
    }))
  }

  async putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void> {
    const count = Math.max(1, Math.ceil(bytes.length / pieceBytes))
    // the first piece is written last: if it exists, all others do
    for (let at = count - 1; at >= 0; at--) {
      const piece = bytes.subarray(at * pieceBytes, (at + 1) * pieceBytes)
      await this.#publish([expires ? 'fading' : 'blob', id, String(at)], piece, { Count: String(count) })
    }
  }

  async blob(id: string): Promise<Uint8Array | undefined> {
    for (const [stream, kind] of [['blobs', 'blob'], ['outcomes', 'fading']] as const) {
      const pieces: Uint8Array[] = []
      for (let at = 0, count = 1; at < count; at++) {
        const piece = await this.#last(stream, kind, id, String(at))
        if (piece === undefined) break
        count = Number(piece.headers.get('Count'))
        pieces.push(piece.data)
        if (at === count - 1) return Buffer.concat(pieces)
      }
    }
    return undefined
  }

  async dropBlob(id: string): Promise<void> {
    await this.#messages.purge('blobs', this.#messages.subject('blob', id, '*'))
  }

  lost(peer: string): void {
    this.#leases.lost(peer)
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = this.#messages.isClosed = true
    clearInterval(this.#extension)
    await Promise.all([...this.#pullers].map((puller) => puller.stop()))
    for (const { id, reply } of this.#held.values()) {
      this.#messages.send(reply, '-NAK')
      this.#leases.delete(id)
    }
    this.#leases.close()
    await settled(this.#nc.drain(), tryMs)
    await this.#nc.close()
    this.#messages.close()
  }

  // ---- deliveries

  /** Holds a job, and examines it until the server answers. Never rejects. */
  async #received(
    message: Msg, service: string, puller: Puller, deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { reply = '', headers, data } = message
    const { deliveries, sequence } = deliveryInfo(reply)
    const token = message.subject.split('.').at(-1) as string
    const id = ++this.#ids
    const delivery: StreamDelivery = {
      id, token, service, bytes: data, attempt: deliveries, isDoubtful: deliveries > 1, reply, sequence, puller,
      hops: 0, tried: 0,
    }
    this.#held.set(id, delivery)
    this.#leases.add(id, reply, this.#held.size)
    while (this.#held.has(id) && !this.#isClosed) {
      try {
        return await this.#examine(delivery, headers, deliver)
      } catch (error) {
        log('%s: %O', message.subject, error)
      }
      await new Promise((resolve) => setTimeout(resolve, againMs))
    }
  }

  /** Passes a job to its consumer, unless it is delayed or already done. */
  async #examine(
    delivery: StreamDelivery, headers: MsgHdrs | undefined, deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { id, token, service, bytes, sequence } = delivery
    delivery.isDoubtful ||= sequence <= await this.#doubtfulJobs.upTo
    const { isDoubtful } = delivery
    if (isDoubtful) [delivery.hops, delivery.tried] = await this.#hopsOf(sequence)
    const dueAt = Number(headers?.get('Due') || 0)
    if (dueAt > Date.now()) return this.requeue(delivery, dueAt - Date.now(), false)
    if (headers?.has('Revived')) await this.#completeRevival(token, Number(headers.get('Revived')))
    // `add` may have looked for an outcome just before the first job with this key was done
    const isKeyed = headers?.get('Keyed') === '1'
    if (isKeyed && (await this.outcome(token)) !== undefined) return this.#settle(delivery)
    const attempt = Math.max(1, delivery.attempt - delivery.hops, delivery.tried + 1)
    deliver({ id, token, service, bytes, attempt, isDoubtful })
  }

  /** Removes the dead letter of a revived job if `revive` was interrupted. It would count as the job's outcome. */
  async #completeRevival(token: string, letterSequence: number): Promise<void> {
    const letter = await this.#last('dead', 'dead', '*', token)
    if (letter?.seq === letterSequence) await this.#messages.remove('dead', letterSequence)
  }

  /** A job that waits or runs. */
  async #unfinished(token: string): Promise<StoredMessage | undefined> {
    const job = await this.#last('jobs', 'job', '*', token)
    return job === undefined || await this.#leftovers.isAcknowledged(job) ? undefined : job
  }

  /** Whether the stream still has this job, which means that no process has acknowledged it. */
  async #isInStream({ service, token, sequence }: StreamDelivery): Promise<boolean> {
    const last = await this.#last('jobs', 'job', encodeName(service), token)
    return last?.seq === sequence
  }

  /**
   * Whether a doubtful job has an outcome already, or is outdated. A second outcome must not be stored: beside a dead
   * letter it would still be there when that is revived, and the job would be taken for done.
   */
  async #isSettled(delivery: StreamDelivery): Promise<boolean> {
    if (!delivery.isDoubtful) return false
    return !(await this.#isInStream(delivery)) || (await this.outcome(delivery.token)) !== undefined
  }

  /** Removes a job from the stream. */
  #settle(delivery: StreamDelivery): void {
    this.#acknowledge(delivery, '+ACK')
    if (delivery.hops + delivery.tried === 0) return
    const filter = this.#messages.subject('hops', String(delivery.sequence))
    this.#messages.purge('hops', filter).catch((error: unknown) => log('%s: %O', filter, error))
  }

  #acknowledge({ id, reply, puller }: StreamDelivery, how: string): void {
    this.#messages.send(reply, how)
    if (!this.#held.delete(id)) return
    this.#leases.delete(id)
    puller.release()
  }

  async #hopsOf(sequence: number): Promise<[hops: number, tried: number]> {
    const stored = await this.#last('hops', 'hops', String(sequence))
    const text = stored === undefined ? '0 0' : new TextDecoder().decode(stored.data)
    const [hops = 0, tried = 0] = text.split(' ').map(Number)
    return [hops, tried]
  }

  #extend(): void {
    for (const { reply } of this.#held.values()) this.#messages.send(reply, '+WPI')
  }

  // ---- the server

  #publish(
    subject: readonly string[], bytes: Uint8Array, headers?: Readonly<Record<string, string>>,
    condition?: StoreCondition,
  ): Promise<number> {
    return this.#messages.publish(this.#messages.subject(...subject), bytes, headers, condition)
  }

  #last(kind: StreamKind, ...subject: readonly string[]): Promise<StoredMessage | undefined> {
    return this.#messages.last(kind, this.#messages.subject(...subject))
  }

  /** Finds the jobs from before the server's start. Resolves when the stream for leases exists again. */
  async #connected(): Promise<void> {
    const lastBeforeStart = this.#streams.lastBeforeStart()
    this.#doubtfulJobs.connected(lastBeforeStart)
    this.#leftovers.connected(lastBeforeStart)
    await lastBeforeStart
  }

  /** After a reconnect, the server may be another one, or have lost its memory. */
  async #watchConnection(): Promise<void> {
    for await (const { type } of this.#nc.status()) {
      // jobs that arrive before the server says where it started have to wait for that
      if (type === 'disconnect') this.#doubtfulJobs.disconnected()
      if (type !== 'reconnect') continue
      this.#streams.forgetConsumers()
      void this.#connected().then(() => this.#leases.renew())
      for (const puller of this.#pullers) void puller.renew()
      // outcomes may have been published while the connection was down
      for (const listener of this.#watches) listener()
      this.#extend()
    }
  }
}

/** The number of deliveries so far and the sequence number, both of which the server puts into the reply subject. */
function deliveryInfo(reply: string): { deliveries: number; sequence: number } {
  const tokens = reply.split('.')
  // newer servers add a domain and an account
  const at = tokens.length === 9 ? 4 : 6
  return { deliveries: Number(tokens[at]), sequence: Number(tokens[at + 1]) }
}
