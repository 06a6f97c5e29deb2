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
 * <name>.after.…                   jobs that wait for others; see `jetstream/waits.ts`
 * <name>.rules                     a pause or a limit has changed; not stored; see `jetstream/rules.ts`
 * <name>.cancelled                 a job was cancelled; not stored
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
 * **One outcome.** The server stores an outcome only if the token has none. Of a cancellation and a result, the first
 * one counts.
 *
 * **Messages per job.** The job is published and confirmed, then delivered. Its outcome is published and confirmed,
 * then the job is acknowledged. Nothing waits for the acknowledgement: if it is lost, the next consumer finds the
 * outcome.
 */
import type { JetStreamManager } from '@nats-io/jetstream'
import type { Msg, MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { createDebug } from '../common/debug.js'
import { TelepathineError } from '../gossip/errors.js'
import { dropOldest } from '../gossip/bounded.js'
import { attemptOf } from './attempts.js'
import type {
  CancelListener, DeadLetter, Delivery, Depth, Engine, EngineConsumer, EngineControl, EngineLocks, EngineRecords,
  EngineSettings, NewJob, OutcomeListener, Predecessors, Readiness,
} from './engine.js'
import { StreamConsumer } from './jetstream/consumer.js'
import { Leases } from './jetstream/leases.js'
import { Leftovers } from './jetstream/leftovers.js'
import { StreamLocks } from './jetstream/locks.js'
import { StreamRecords } from './jetstream/records.js'
import {
  Messages, persist, persistMs, type StoreCondition, type StoredMessage, type StreamKind, tryMs,
} from './jetstream/messages.js'
import { nanos } from './jetstream/puller.js'
import { StreamRules } from './jetstream/rules.js'
import { DoubtfulJobs } from './jetstream/doubtfuljobs.js'
import { ackWaitMs, decodeName, encodeName, Streams } from './jetstream/streams.js'
import { parseUrl, withoutLogin } from './jetstream/url.js'
import { StreamWaits, type Waiter } from './jetstream/waits.js'
import { isSuccess, recheckMs } from './predecessors.js'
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
/** Cancellations that are remembered, as their jobs may be on the way to this process. */
const cancelledMax = 1_000
/** On the outcome of a job that was cancelled or discarded. */
const finalHeaders = { Final: '1' }
const noneBefore: StoreCondition = { lastSubjectSequence: 0 }

interface StreamDelivery extends Delivery {
  /** The subject for acknowledgements. */
  readonly reply: string
  readonly sequence: number
  /** How often the server has delivered the job. */
  readonly deliveries: number
  /** When it was stored, by the server's clock. */
  readonly storedAt: number
  consumer: StreamConsumer
  /** `examined` until it asks the rules, `passing` until the dispatcher has it. */
  stage: 'examined' | 'passing' | 'delivered'
  /** Whether it is being returned to the queue, so that it can no longer begin. */
  isReturning: boolean
  attempt: number
  isDoubtful: boolean
  isPaced: boolean
  isCancelled: boolean
  /** Whether it has predecessors. */
  isLinked: boolean
  /** Whether the stored hops include this delivery. */
  isParked: boolean
  /** Resolves after the last change of the stored hops; undefined if none are stored. */
  hopsStored: Promise<unknown> | undefined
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
    onCancel: (listener) => {
      this.#cancelListeners.add(listener)
      return () => void this.#cancelListeners.delete(listener)
    },
    rules: () => this.#rules.read(),
    setRule: (service, change) => this.#rules.set(service, change),
    park: (delivery) => this.#park(delivery),
    begin: (delivery) => this.#begin(delivery),
    refund: (delivery) => this.#refund(delivery),
    readiness: (delivery, after) => this.#readiness(delivery, after),
  }
  readonly #nc: NatsConnection
  readonly #messages: Messages
  readonly #streams: Streams
  readonly #leases: Leases
  readonly #leftovers: Leftovers
  readonly #rules: StreamRules
  readonly #waits: StreamWaits
  readonly #consumers = new Set<StreamConsumer>()
  readonly #cancelListeners = new Set<CancelListener>()
  /** The latest cancelled jobs, each as its token and sequence number. */
  readonly #cancelled = new Map<string, true>()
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
    this.#rules = new StreamRules(nc, this.#messages, this.records)
    const isOpen = async (token: string): Promise<boolean> => (await this.#unfinished(token)) !== undefined
    this.#waits = new StreamWaits({ messages: this.#messages, streams: this.#streams, isOpen })
    nc.subscribe(this.#messages.subject('cancelled'), { callback: (_, notice) => this.#wasCancelled(notice.string()) })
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

  async add({ token, service, bytes, delayMs, isKeyed, after }: NewJob): Promise<void> {
    await this.#streams.consumer(service)
    if (after !== undefined && !(isKeyed && await this.#has(token))) {
      await this.#waits.link({ token, bytes }, after.tokens)
    }
    const headers = {
      ...(isKeyed && { Keyed: '1' }),
      ...(after !== undefined && { Waits: String(after.expiresAt) }),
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
    const name = await this.#streams.consumer(service)
    const where = `${this.#messages.stream('jobs')}.${name}`
    const rules = await this.#rules.current()
    // what a stopped consumer still holds leaves less room for this one
    const running = [...this.#held.values()]
      .filter((held) => held.service === service && held.stage === 'delivered' && held.consumer.isStopped)
    const consumer: StreamConsumer = new StreamConsumer({
      service,
      rules: this.#rules,
      records: this.records,
      pull: {
        nc: this.#nc,
        subject: `$JS.API.CONSUMER.MSG.NEXT.${where}`,
        receive: (message) => void this.#received(message, service, consumer, deliver),
        restore: () => {
          this.#streams.forgetConsumers()
          return this.#streams.consumer(service)
        },
      },
      // An old server miscounts the deliveries of a returned job if it finds only ended requests. A request for the
      // consumer's state makes it drop them.
      flush: async () => {
        if (!this.#isClosed) await settled(this.#nc.request(`$JS.API.CONSUMER.INFO.${where}`), tryMs)
      },
    }, rules, concurrency - running.length)
    for (const delivery of running) delivery.consumer = consumer
    this.#consumers.add(consumer)
    return {
      stop: async () => {
        await consumer.stop()
        this.#consumers.delete(consumer)
      },
    }
  }

  async isCurrent({ id }: Delivery): Promise<boolean> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return false
    if (await this.#isInStream(delivery) && !delivery.isCancelled) return true
    this.#settle(delivery)
    return false
  }

  async finish({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    const { token } = delivery
    if (!(await this.#isSettled(delivery))) await this.#publish(['outcome', token], outcome, {}, noneBefore)
    if (!isSuccess(outcome)) await this.#passFailure(delivery)
    else if (delivery.isLinked) await this.#waits.unlink(delivery)
    this.#settle(delivery)
  }

  async requeue({ id }: Delivery, delayMs: number, isCounted: boolean): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    if (delivery.isCancelled) return this.#settle(delivery)
    delivery.isReturning = true
    if (isCounted) delivery.tried = delivery.attempt
    // the server counts every delivery as an attempt, and a killed server may forget its count
    await this.#storeHops(delivery, !isCounted)
    this.#acknowledge(delivery, `-NAK {"delay":${nanos(delayMs)}}`)
    // if the message is lost, the server delivers the job again after `ackWaitMs`
    await settled(this.#nc.flush(), tryMs)
  }

  async bury({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    const isFinal = async (): Promise<boolean> => (await this.#finalOutcome(delivery.token)) !== undefined
    if (!(await this.#isSettled(delivery)) && !(await isFinal())) {
      const subject = ['dead', encodeName(delivery.service), delivery.token]
      const headers = { Job: String(delivery.sequence) }
      const sequence = await this.#publish(subject, encodeDeadLetter(outcome, delivery.bytes), headers)
      // it was cancelled meanwhile
      if (await isFinal()) await this.#messages.remove('dead', sequence)
    }
    this.#settle(delivery)
  }

  async outcome(token: string): Promise<Uint8Array | undefined> {
    const [known, letter] = await Promise.all([
      this.#finalOutcome(token),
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
        if (!isDead) return listener(data)
        // a cancellation may have come first
        this.#finalOutcome(token).then((known) => listener(known?.data ?? decodeDeadLetter(data)?.outcome), () => {
          listener()
        })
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
      this.#last('jobs', ...subject), this.#finalOutcome(token),
    ])
    // it was cancelled or discarded, by a process that did not get to remove it
    if (known?.headers.has('Final')) return this.#messages.remove('dead', message.seq).then(() => false)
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
    await this.#publish(['outcome', token], outcome, finalHeaders, noneBefore)
    await this.#passFailure({ token, bytes: decodeDeadLetter(letter.data)?.job ?? letter.data })
    return this.#messages.remove('dead', letter.seq)
  }

  async #cancel(token: string, outcome: Uint8Array): Promise<Uint8Array | undefined> {
    const job = await this.#unfinished(token)
    if (job === undefined) return undefined
    const isOpen = (await this.outcome(token)) === undefined
    if (isOpen) await this.#publish(['outcome', token], outcome, finalHeaders, noneBefore)
    // the first outcome counts. It may be that of an earlier try, which did not get to the rest
    const known = await this.#finalOutcome(token)
    if (known?.headers.has('Final') !== true) return undefined
    this.#messages.send(this.#messages.subject('cancelled'), `${token} ${job.seq}`)
    await this.#passFailure({ token, bytes: job.data })
    await this.#messages.remove('jobs', job.seq)
    this.#purgeHops(job.seq)
    // its worker may have buried it just before
    const letter = await this.#last('dead', 'dead', '*', token)
    if (letter !== undefined) await this.#messages.remove('dead', letter.seq)
    return isOpen ? job.data : undefined
  }

  /** Stores a job's failure with those that wait for it, and removes its own links. */
  async #passFailure(job: Waiter): Promise<void> {
    await Promise.all([this.#waits.failed(job.token), this.#waits.unlink(job)])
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
    this.#rules.close()
    await Promise.all([...this.#consumers].map((consumer) => consumer.stop()))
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
    message: Msg, service: string, consumer: StreamConsumer, deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { reply = '', headers, data } = message
    const { deliveries, sequence, storedAt } = deliveryInfo(reply)
    const token = message.subject.split('.').at(-1) as string
    const id = ++this.#ids
    const delivery: StreamDelivery = {
      id, token, service, bytes: data, attempt: deliveries, isDoubtful: deliveries > 1, reply, sequence, deliveries,
      storedAt, consumer, stage: 'examined', isPaced: false, isLinked: false, isParked: false, hopsStored: undefined,
      isCancelled: this.#cancelled.size > 0 && this.#cancelled.has(`${token} ${sequence}`), hops: 0, tried: 0,
      isReturning: false,
    }
    this.#held.set(id, delivery)
    consumer.received(id)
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

  /** Passes a job to its consumer, unless it is delayed, done, or held back by a rule or by other jobs. */
  async #examine(
    delivery: StreamDelivery, headers: MsgHdrs | undefined, deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { id, token, service, bytes, sequence, consumer } = delivery
    delivery.isDoubtful ||= sequence <= await this.#doubtfulJobs.upTo
    const { isDoubtful } = delivery
    // not again after an error: by then the stored hops may include this delivery
    if (isDoubtful && delivery.hopsStored === undefined) await this.#readHops(delivery)
    const dueAt = Number(headers?.get('Due') || 0)
    if (dueAt > Date.now()) return this.requeue(delivery, dueAt - Date.now(), false)
    if (headers?.has('Revived')) await this.#completeRevival(token, Number(headers.get('Revived')))
    // `add` may have looked for an outcome just before the first job with this key was done
    const mayBeDone = headers?.get('Keyed') === '1' || headers?.has('Revived') === true
    if (mayBeDone && (await this.outcome(token)) !== undefined) return this.#settle(delivery)
    if (headers?.has('Waits') && await this.#isWaiting(delivery, Number(headers.get('Waits')))) return
    if (!consumer.isFree && !(await this.#pass(delivery))) return
    if (delivery.isCancelled) return this.#settle(delivery)
    const attempt = attemptOf(delivery.deliveries, delivery.hops, delivery.tried)
    delivery.attempt = attempt
    delivery.stage = 'delivered'
    consumer.delivered(id)
    deliver({ id, token, service, bytes, attempt, isDoubtful, isPaced: delivery.isPaced })
  }

  /** Returns a job that has to wait for its predecessors. Resolves to whether it has. */
  async #isWaiting(delivery: StreamDelivery, expiresAt: number): Promise<boolean> {
    const { readiness, wasWaiting } = await this.#waits.check(delivery)
    const hops = delivery.hops
    // no earlier delivery was an attempt, even if its process was lost while it looked at the predecessors
    if (wasWaiting) delivery.hops = delivery.deliveries - 1
    const leftMs = expiresAt - Date.now()
    if (readiness === 'waits' && leftMs > 0) {
      await this.requeue(delivery, Math.min(recheckMs(Date.now() - delivery.storedAt), leftMs), false)
      return true
    }
    if (delivery.hops !== hops) await this.#storeHops(delivery, false)
    return false
  }

  /** Waits until the rules let a job begin, and returns it if they do not. Resolves to whether it may begin. */
  async #pass(delivery: StreamDelivery): Promise<boolean> {
    const park = (): void => void this.#storeHops(delivery, true).catch((error: unknown) => log('%O', error))
    delivery.stage = 'passing'
    const passage = await delivery.consumer.pass(delivery.id, park)
    delivery.isPaced = passage === 'paced'
    if (passage === 'back') await this.requeue(delivery, 0, false)
    else if (delivery.isParked) await this.#storeHops(delivery, false)
    return passage !== 'back' && this.#held.has(delivery.id)
  }

  async #park({ id }: Delivery): Promise<void> {
    const delivery = this.#held.get(id)
    delivery?.consumer.setParked(id, true)
    if (delivery !== undefined) await this.#storeHops(delivery, true)
  }

  async #begin({ id }: Delivery): Promise<boolean> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return false
    const isAllowed = await delivery.consumer.allows(delivery.isPaced) && !delivery.isReturning
    if (isAllowed) await this.#storeHops(delivery, false)
    const mayBegin = isAllowed && !delivery.isCancelled
    if (mayBegin) delivery.consumer.setParked(id, false)
    else await this.requeue(delivery, 0, false)
    return mayBegin
  }

  async #refund({ id }: Delivery): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery?.isPaced !== true) return
    delivery.isPaced = false
    await delivery.consumer.refund()
  }

  async #readiness({ id }: Delivery, { tokens }: Predecessors): Promise<Readiness> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return 'waits'
    delivery.isLinked = true
    const readiness = delivery.isCancelled ? 'waits' : await this.#waits.readiness(delivery, tokens)
    if (readiness !== 'waits' && !delivery.isCancelled) return readiness
    await this.#refund(delivery)
    await this.requeue(delivery, recheckMs(Date.now() - delivery.storedAt), false)
    return 'waits'
  }

  /** @param notice the token and the sequence number of the job */
  #wasCancelled(notice: string): void {
    dropOldest(this.#cancelled.set(notice, true), cancelledMax)
    const [token, sequence] = notice.split(' ')
    for (const delivery of this.#held.values()) {
      if (delivery.token !== token || delivery.sequence !== Number(sequence)) continue
      delivery.isCancelled = true
      if (delivery.stage === 'passing') this.#settle(delivery)
      if (delivery.stage !== 'delivered') continue
      for (const listener of this.#cancelListeners) listener({ id: delivery.id, token: delivery.token })
    }
  }

  /** Removes the dead letter of a revived job if `revive` was interrupted. It would count as the job's outcome. */
  async #completeRevival(token: string, letterSequence: number): Promise<void> {
    const letter = await this.#last('dead', 'dead', '*', token)
    if (letter?.seq === letterSequence) await this.#messages.remove('dead', letterSequence)
  }

  #finalOutcome(token: string): Promise<StoredMessage | undefined> {
    return this.#last('outcomes', 'outcome', token)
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
    if (delivery.isCancelled || !delivery.isDoubtful) return delivery.isCancelled
    return !(await this.#isInStream(delivery)) || (await this.outcome(delivery.token)) !== undefined
  }

  /** Removes a job from the stream. */
  #settle(delivery: StreamDelivery): void {
    this.#acknowledge(delivery, '+ACK')
    void delivery.hopsStored?.then(() => this.#purgeHops(delivery.sequence))
  }

  #acknowledge({ id, reply, consumer, stage }: StreamDelivery, how: string): void {
    this.#messages.send(reply, how)
    if (!this.#held.delete(id)) return
    this.#leases.delete(id)
    consumer.released(id, stage !== 'examined')
  }

  /** Stores the hops of a job, after earlier changes. `isParked`: whether this delivery is one of them. */
  async #storeHops(delivery: StreamDelivery, isParked: boolean): Promise<void> {
    const { sequence, hops, tried, hopsStored } = delivery
    const bytes = Buffer.from(`${hops + (isParked ? 1 : 0)} ${tried}`)
    const store = (): Promise<number> => this.#publish(['hops', String(sequence)], bytes)
    const stored = hopsStored === undefined ? store() : hopsStored.then(store)
    delivery.hopsStored = stored.catch(() => undefined)
    // after an error it may be either
    delivery.isParked = true
    await stored
    delivery.isParked = isParked
  }

  #purgeHops(sequence: number): void {
    const filter = this.#messages.subject('hops', String(sequence))
    this.#messages.purge('hops', filter).catch((error: unknown) => log('%s: %O', filter, error))
  }

  async #readHops(delivery: StreamDelivery): Promise<void> {
    const stored = await this.#last('hops', 'hops', String(delivery.sequence))
    if (stored === undefined) return
    const [hops = 0, tried = 0] = new TextDecoder().decode(stored.data).split(' ').map(Number)
    Object.assign(delivery, { hops, tried, hopsStored: Promise.resolve() })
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
      if (type === 'disconnect' || type === 'reconnect') this.#rules.outdate()
      if (type !== 'reconnect') continue
      this.#streams.forgetConsumers()
      void this.#connected().then(() => this.#leases.renew())
      for (const consumer of this.#consumers) void consumer.renew()
      // outcomes may have been published while the connection was down
      for (const listener of this.#watches) listener()
      this.#extend()
    }
  }
}

/** What the server puts into the reply subject. */
function deliveryInfo(reply: string): { deliveries: number; sequence: number; storedAt: number } {
  const tokens = reply.split('.')
  // newer servers add a domain and an account
  const at = tokens.length === 9 ? 4 : 6
  return { deliveries: Number(tokens[at]), sequence: Number(tokens[at + 1]), storedAt: Number(tokens[at + 3]) / 1e6 }
}
