import type { Msg, MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { retry } from '../../common/async/retry.js'
import { aliveTimers, every } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { attemptOf } from '../attempts.js'
import { encodeDeadLetter } from '../dead-letter.js'
import type {
  CancelListener,
  Counting,
  Delivery,
  EngineConsumer,
  EngineRecords,
  Predecessors,
  Readiness,
} from '../engine.js'
import { isSuccess, recheckMs } from '../predecessors.js'
import { StreamConsumer } from './consumer.js'
import { DoubtfulJobs } from './doubtful-jobs.js'
import type { Leases } from './leases.js'
import { type Messages, noneBefore, tryMs } from './messages.js'
import { nanos } from './puller.js'
import type { StreamRules } from './rules.js'
import { ackWaitMs, encodeName, type Streams } from './streams.js'
import type { StreamWaits } from './waits.js'

const log = createDebug('telepathine:queue')

/** How often a delivery is extended within `ackWaitMs`. */
const extensions = 4
/** Pause before a job is examined again when the server did not answer. */
const againMs = 100
/** Cancellations that are remembered, as their jobs may be on the way to this process. */
const cancelledMax = 1_000
/** Encoded once, as each job needs it. */
const ack = Buffer.from('+ACK')

interface StreamDelivery extends Delivery {
  /** The subject for acknowledgements. */
  readonly reply: string
  readonly sequence: number
  /** How often the server has delivered the job. */
  readonly deliveries: number
  /** When it was stored, by the server's clock. */
  readonly storedAt: number
  /** When it arrived here, by `performance.now()`. */
  readonly receivedAt: number
  consumer: StreamConsumer
  /** `examined` until the rules are checked, then `passing` until it is handed to the dispatcher. */
  stage: 'examined' | 'passing' | 'delivered'
  /** Whether it is being returned to the queue, so that it can no longer begin. */
  isReturning: boolean
  attempt: number
  isDoubtful: boolean
  isPaced: boolean
  isCancelled: boolean
  /** The result of checking its predecessors before it was handed to the dispatcher. */
  readiness: Readiness | undefined
  /** Whether the stored hops include this delivery. */
  isParked: boolean
  /** Resolves after the last change of the stored hops; undefined if none are stored. */
  hopsStored: Promise<unknown> | undefined
  /** How often the job was returned without an attempt. */
  hops: number
  /** The last failed attempt. */
  tried: number
}

type JobHeaders = Partial<Record<'Due' | 'Keyed' | 'Revived' | 'Waits', string>>

export interface StreamDeliveriesDeps {
  readonly nc: NatsConnection
  readonly messages: Messages
  readonly streams: Streams
  readonly leases: Leases
  readonly rules: StreamRules
  readonly records: EngineRecords
  readonly waits: StreamWaits
  /** The outcome of a finished job or a dead letter. */
  readonly outcome: (token: string) => Promise<Uint8Array | undefined>
}

/** The jobs that this process holds, and their consumers. `Engine` and `EngineControl` describe the methods. */
export class StreamDeliveries {
  readonly doubtfulJobs = new DoubtfulJobs()
  readonly cancelListeners = new Set<CancelListener>()
  readonly #deps: StreamDeliveriesDeps
  readonly #messages: Messages
  readonly #consumers = new Set<StreamConsumer>()
  /** The latest cancelled jobs, each as its token and sequence number. */
  readonly #cancelled = new Map<string, true>()
  readonly #held = new Map<number, StreamDelivery>()
  readonly #stopExtending = every(aliveTimers, ackWaitMs / extensions, () => this.#extend())
  #ids = 0

  constructor(deps: StreamDeliveriesDeps) {
    const { nc, messages } = deps
    this.#deps = deps
    this.#messages = messages
    nc.subscribe(messages.subject('cancelled'), { callback: (_, notice) => this.#wasCancelled(notice.string()) })
  }

  async consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    const name = await this.#deps.streams.consumer(service)
    const where = `${this.#messages.stream('jobs')}.${name}`
    const rules = await this.#deps.rules.current()
    // Jobs still held by a stopped consumer count against this one's concurrency.
    const running = [...this.#held.values()].filter(
      (held) => held.service === service && held.stage === 'delivered' && held.consumer.isStopped,
    )
    const consumer: StreamConsumer = new StreamConsumer(
      {
        service,
        rules: this.#deps.rules,
        records: this.#deps.records,
        pull: {
          nc: this.#deps.nc,
          subject: `$JS.API.CONSUMER.MSG.NEXT.${where}`,
          receive: (message) => void this.#received(message, service, consumer, deliver),
          restore: () => {
            this.#deps.streams.forgetConsumers()
            return this.#deps.streams.consumer(service)
          },
        },
        // An old server miscounts the deliveries of a returned job if it finds only ended requests. A request for the
        // consumer's state makes it drop them.
        flush: async () => {
          if (!this.#messages.isClosed)
            await settledWithin(aliveTimers, tryMs, [this.#deps.nc.request(`$JS.API.CONSUMER.INFO.${where}`)])
        },
      },
      rules,
      concurrency - running.length,
    )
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
    if ((await this.#isInStream(delivery)) && !delivery.isCancelled) return true
    this.#settle(delivery)
    return false
  }

  async finish({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    const { token } = delivery
    if (!(await this.#isSettled(delivery))) await this.#messages.publish(['outcome', token], outcome, {}, noneBefore)
    if (!isSuccess(outcome)) await this.#deps.waits.passFailure(delivery)
    this.#settle(delivery)
  }

  async requeue({ id }: Delivery, delayMs: number, counting: Counting): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    if (delivery.isCancelled) return this.#settle(delivery)
    delivery.isReturning = true
    if (counting === 'counted') delivery.tried = delivery.attempt
    // the server counts every delivery as an attempt, and a killed server may forget its count
    await this.#storeHops(delivery, { isParked: counting === 'uncounted' })
    this.#acknowledge(delivery, `-NAK {"delay":${nanos(delayMs)}}`)
    // if the message is lost, the server delivers the job again after `ackWaitMs`
    await settledWithin(aliveTimers, tryMs, [this.#deps.nc.flush()])
  }

  async bury({ id }: Delivery, outcome: Uint8Array): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    const { token } = delivery
    const isFinal = async (): Promise<boolean> =>
      (await this.#messages.last('outcomes', 'outcome', token)) !== undefined
    if (!(await this.#isSettled(delivery)) && !(await isFinal())) {
      const subject = ['dead', encodeName(delivery.service), delivery.token]
      const headers = { Job: String(delivery.sequence) }
      const sequence = await this.#messages.publish(subject, encodeDeadLetter(outcome, delivery.bytes), headers)
      // it was cancelled meanwhile
      if (await isFinal()) await this.#messages.remove('dead', sequence)
    }
    this.#settle(delivery)
  }

  /** Called when the connection is lost. The server may redeliver this process's jobs to other processes. */
  disconnected(): void {
    // jobs that arrive before the server says where it started have to wait for that
    this.doubtfulJobs.disconnected()
    // The dispatcher doesn't know about undelivered jobs, so it wouldn't report holding them.
    for (const delivery of this.#held.values()) delivery.isDoubtful ||= delivery.stage !== 'delivered'
  }

  reconnected(): void {
    for (const consumer of this.#consumers) void consumer.renew()
    this.#extend()
  }

  /** Returns all jobs to the queue. */
  async close(): Promise<void> {
    this.#stopExtending()
    await Promise.all([...this.#consumers].map((consumer) => consumer.stop()))
    for (const { id, reply } of this.#held.values()) {
      this.#messages.send(reply, '-NAK')
      this.#deps.leases.delete(id)
    }
  }

  // ---- one delivery

  /** Holds a job and examines it, retrying until the server responds. Never rejects. */
  async #received(
    message: Msg,
    service: string,
    consumer: StreamConsumer,
    deliver: (delivery: Delivery) => void,
  ): Promise<void> {
    const { subject, reply = '', data } = message
    const { deliveries, sequence, storedAt } = deliveryInfo(reply)
    const token = subject.slice(subject.lastIndexOf('.') + 1)
    const headers = jobHeadersOf(message.headers)
    const id = ++this.#ids
    const delivery: StreamDelivery = {
      id,
      token,
      service,
      bytes: data,
      attempt: deliveries,
      isDoubtful: deliveries > 1,
      reply,
      sequence,
      deliveries,
      storedAt,
      consumer,
      stage: 'examined',
      isPaced: false,
      readiness: undefined,
      isParked: false,
      isCancelled: this.#cancelled.size > 0 && this.#cancelled.has(`${token} ${sequence}`),
      hops: 0,
      tried: 0,
      hopsStored: undefined,
      isReturning: false,
      receivedAt: performance.now(),
    }
    this.#held.set(id, delivery)
    consumer.received(id)
    this.#deps.leases.add(id, reply, this.#held.size)
    const examine = (): Promise<void> =>
      this.#held.has(id) && !this.#messages.isClosed ? this.#examine(delivery, headers, deliver) : Promise.resolve()
    await retry(examine, {
      timers: aliveTimers,
      pauseMs: againMs,
      failed: (error) => log('%s: %O', subject, error),
    })
  }

  /** Passes a job to its consumer, unless it is delayed, done, or held back by a rule or by other jobs. */
  async #examine(delivery: StreamDelivery, headers: JobHeaders, deliver: (delivery: Delivery) => void): Promise<void> {
    const { id, token, service, bytes, sequence, consumer } = delivery
    delivery.isDoubtful ||= sequence <= (await this.doubtfulJobs.upTo)
    // Don't reread the hops on a retry, because by then they may include this delivery.
    if (delivery.isDoubtful && delivery.hopsStored === undefined) await this.#readHops(delivery)
    const dueAt = Number(headers.Due ?? 0)
    if (dueAt > Date.now()) return this.requeue(delivery, dueAt - Date.now(), 'uncounted')
    if (headers.Revived !== undefined) await this.#completeRevival(token, Number(headers.Revived))
    // `add` may have looked for an outcome just before the first job with this key was done
    const mayBeDone = headers.Keyed === '1' || headers.Revived !== undefined
    if (mayBeDone && (await this.#deps.outcome(token)) !== undefined) {
      await this.#deps.waits.passFailure(delivery)
      return this.#settle(delivery)
    }
    if (headers.Waits !== undefined && (await this.#isWaiting(delivery, Number(headers.Waits)))) return
    if (!consumer.isFree && !delivery.isCancelled && !(await this.#pass(delivery))) return
    if (delivery.isCancelled) return this.#settle(delivery)
    const attempt = attemptOf(delivery.deliveries, delivery.hops, delivery.tried)
    delivery.attempt = attempt
    delivery.stage = 'delivered'
    consumer.delivered(id)
    deliver({ id, token, service, bytes, attempt, isDoubtful: delivery.isDoubtful, isPaced: delivery.isPaced })
  }

  /** Requeues a job if it must wait for its predecessors. Resolves to whether it was requeued. */
  async #isWaiting(delivery: StreamDelivery, expiresAt: number): Promise<boolean> {
    const { readiness, wasWaiting } = await this.#deps.waits.check(delivery)
    const hops = delivery.hops
    // no earlier delivery was an attempt, even if its process was lost while it looked at the predecessors
    if (wasWaiting) delivery.hops = delivery.deliveries - 1
    const leftMs = expiresAt - Date.now()
    if (readiness === 'waits' && leftMs > 0) {
      await this.requeue(delivery, Math.min(nextLookMs(delivery, delivery.receivedAt), leftMs), 'uncounted')
      return true
    }
    delivery.readiness = readiness
    if (delivery.hops !== hops) await this.#storeHops(delivery, { isParked: false })
    return false
  }

  /** Waits until the rules allow a job to start, or requeues it if they don't. Resolves to whether it may start. */
  async #pass(delivery: StreamDelivery): Promise<boolean> {
    const park = (): void =>
      void this.#storeHops(delivery, { isParked: true }).catch((error: unknown) => log('%O', error))
    delivery.stage = 'passing'
    const since = performance.now()
    const passage = await delivery.consumer.pass(delivery.id, park)
    // its extensions may not have reached the server, and no peer would say that it holds the job
    delivery.isDoubtful ||= performance.now() - since > ackWaitMs / 2
    delivery.isPaced = passage === 'paced'
    if (passage === 'back') await this.requeue(delivery, 0, 'uncounted')
    else if (delivery.isParked) await this.#storeHops(delivery, { isParked: false })
    return passage !== 'back' && this.#held.has(delivery.id)
  }

  async park({ id }: Delivery): Promise<void> {
    const delivery = this.#held.get(id)
    delivery?.consumer.parked(id)
    if (delivery !== undefined) await this.#storeHops(delivery, { isParked: true })
  }

  async begin({ id }: Delivery): Promise<boolean> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return false
    const isAllowed = (await delivery.consumer.allows(delivery.isPaced)) && !delivery.isReturning
    if (isAllowed) await this.#storeHops(delivery, { isParked: false })
    const mayBegin = isAllowed && !delivery.isCancelled
    if (mayBegin) delivery.consumer.begun(id)
    else await this.requeue(delivery, 0, 'uncounted')
    return mayBegin
  }

  async refund({ id }: Delivery): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery?.isPaced !== true) return
    delivery.isPaced = false
    await delivery.consumer.refund()
  }

  async readiness({ id }: Delivery, { tokens }: Predecessors): Promise<Readiness> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return 'waits'
    const since = performance.now()
    // an earlier release has stored it, or it was revived
    if (delivery.readiness === undefined) await this.#deps.waits.link(delivery, tokens)
    const readiness = delivery.readiness ?? (await this.#deps.waits.check(delivery)).readiness
    if (readiness !== 'waits' && !delivery.isCancelled) return readiness
    await this.refund(delivery)
    await this.requeue(delivery, nextLookMs(delivery, since), 'uncounted')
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
      for (const listener of this.cancelListeners) listener({ id: delivery.id, token: delivery.token })
    }
  }

  /** Removes the dead letter of a revived job if `revive` was interrupted. It would count as the job's outcome. */
  async #completeRevival(token: string, letterSequence: number): Promise<void> {
    const letter = await this.#messages.last('dead', 'dead', '*', token)
    if (letter?.seq === letterSequence) await this.#messages.remove('dead', letterSequence)
  }

  /** Whether the stream still has this job, which means that no process has acknowledged it. */
  async #isInStream({ service, token, sequence }: StreamDelivery): Promise<boolean> {
    const last = await this.#messages.last('jobs', 'job', encodeName(service), token)
    return last?.seq === sequence
  }

  /**
   * Whether a doubtful job already has an outcome, or is stale. A second outcome must not be stored: if stored
   * alongside a dead letter, it would remain after the job is revived, and the job would be treated as done.
   */
  async #isSettled(delivery: StreamDelivery): Promise<boolean> {
    if (delivery.isCancelled || !delivery.isDoubtful) return delivery.isCancelled
    return !(await this.#isInStream(delivery)) || (await this.#deps.outcome(delivery.token)) !== undefined
  }

  /** Removes a job from the stream. */
  #settle(delivery: StreamDelivery): void {
    this.#acknowledge(delivery, ack)
    void delivery.hopsStored?.then(() => this.purgeHops(delivery.sequence))
  }

  #acknowledge({ id, reply, consumer, stage }: StreamDelivery, how: string | Uint8Array): void {
    this.#messages.send(reply, how)
    if (!this.#held.delete(id)) return
    this.#deps.leases.delete(id)
    consumer.released(id, stage !== 'examined')
  }

  /** Stores the hops of a job, after earlier changes. `isParked`: whether this delivery is one of them. */
  async #storeHops(delivery: StreamDelivery, { isParked }: { readonly isParked: boolean }): Promise<void> {
    const { sequence, hops, tried, hopsStored } = delivery
    const bytes = Buffer.from(`${hops + (isParked ? 1 : 0)} ${tried}`)
    const store = (): Promise<number> => this.#messages.publish(['hops', String(sequence)], bytes)
    const stored = hopsStored === undefined ? store() : hopsStored.then(store)
    delivery.hopsStored = stored.catch(() => undefined)
    // If the write fails, the stored state is unknown, so assume that the job is parked.
    delivery.isParked = true
    await stored
    delivery.isParked = isParked
  }

  purgeHops(sequence: number): void {
    const filter = this.#messages.subject('hops', String(sequence))
    this.#messages.purge('hops', filter).catch((error: unknown) => log('%s: %O', filter, error))
  }

  async #readHops(delivery: StreamDelivery): Promise<void> {
    const stored = await this.#messages.last('hops', 'hops', String(delivery.sequence))
    if (stored === undefined) return
    const [hops = 0, tried = 0] = new TextDecoder().decode(stored.data).split(' ').map(Number)
    Object.assign(delivery, { hops, tried, hopsStored: Promise.resolve() })
  }

  #extend(): void {
    for (const { reply } of this.#held.values()) this.#messages.send(reply, '+WPI')
  }
}

/** Reads the headers in one pass, as the client copies all their names for each look-up. */
function jobHeadersOf(headers: MsgHdrs | undefined): JobHeaders {
  const found: JobHeaders = {}
  for (const [name, [value = '']] of headers ?? []) {
    if (name === 'Due' || name === 'Keyed' || name === 'Revived' || name === 'Waits') found[name] = value
  }
  return found
}

/** The delay before a waiting job is rechecked, after a check that started at `since`. */
function nextLookMs({ consumer, storedAt }: StreamDelivery, since: number): number {
  return Math.max(recheckMs(Date.now() - storedAt), consumer.rechecks.book(since, performance.now()))
}

/** What the server puts into the reply subject. */
export function deliveryInfo(reply: string): { deliveries: number; sequence: number; storedAt: number } {
  const tokens = reply.split('.')
  // newer servers add a domain and an account
  const at = tokens.length === 9 ? 4 : 6
  return { deliveries: Number(tokens[at]), sequence: Number(tokens[at + 1]), storedAt: Number(tokens[at + 3]) / 1e6 }
}
