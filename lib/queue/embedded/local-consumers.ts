import { afterLong, type Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { nextAttempt } from '../attempts.js'
import type { CancelListener, Counting, Delivery, EngineConsumer, Rules } from '../engine.js'
import type { HeldJob } from './held-table.js'
import type { EmbeddedJobStore } from './job-store.js'
import { noticedName } from './notices.js'
import { Pace } from '../pace.js'
import { quarantineLosses, quarantineRank, QuarantineTurn } from '../quarantine.js'
import type { RecordTable } from './record-table.js'
import { lastStartOf, limitsName, pausesName, rateName, rateRecord, RuleReader, rulesLookMs } from '../rules.js'
import type { Step, Writer } from './writer.js'

const log = createDebug('telepathine:queue')

/** Pause before a failed step is tried again. */
const againMs = 1_000

interface LocalConsumer {
  readonly service: string
  readonly deliver: (delivery: Delivery) => void
  readonly pace: Pace
  /** How many more jobs it may hold. */
  free: number
  isTaking: boolean
  isStopped: boolean
  /** Whether a job was settled that the current take does not know of, so that another take must follow. */
  isTakeDue: boolean
  /** Whether a job may have been cancelled that the current take has not delivered yet. */
  isTakeStale: boolean
  /** Called when the current take has ended. */
  readonly onIdle: (() => void)[]
}

interface LocalDelivery extends Delivery {
  readonly held: HeldJob
  consumer: LocalConsumer
  /** Whether the job no longer counts against the consumer, as its settlement is committed or being committed. */
  isFree: boolean
  isPaced: boolean
}

/** A step of a transaction about a job that this process holds. */
export type HeldStep<T> = (held: HeldJob, ...args: Parameters<Step<void>>) => T

export interface LocalConsumersDeps {
  readonly jobStore: EmbeddedJobStore
  readonly records: RecordTable
  readonly writer: Writer
  /** The id of this process. */
  readonly process: string
  readonly clock: Clock
  readonly read: <T>(read: () => T) => T
}

/**
 * The consumers of this process in an embedded queue, and the jobs that they hold. The transaction that takes jobs also
 * reads the pause and the limit of their service, so a consumer holds only jobs that may begin.
 */
export class LocalConsumers {
  readonly cancelListeners = new Set<CancelListener>()
  readonly #deps: LocalConsumersDeps
  readonly #consumers = new Set<LocalConsumer>()
  /** The consumers, by the {@link noticedName} of their service. */
  readonly #byName = new Map<string, Set<LocalConsumer>>()
  /** Consumers that look again when the timer ends, after an error or because a rule holds their jobs back. */
  readonly #postponed = new Set<LocalConsumer>()
  readonly #held = new Map<number, LocalDelivery>()
  readonly #parked = new Set<LocalDelivery>()
  readonly #rules = new RuleReader()
  /** Consumers whose services may have quarantined jobs. */
  readonly #withQuarantined = new Set<LocalConsumer>()
  readonly #turn: QuarantineTurn<LocalDelivery>
  /** The consumer whose current take has a quarantined job. */
  #turnTaker: LocalConsumer | undefined
  #ids = 0
  #isClosing = false
  /** When the timer ends; monotonic. */
  #lookAt = Infinity
  #cancelTimer: (() => void) | undefined

  constructor(deps: LocalConsumersDeps) {
    this.#deps = deps
    this.#turn = new QuarantineTurn(deps.clock, () => this.#look(this.#withQuarantined))
  }

  add(service: string, concurrency: number, deliver: (delivery: Delivery) => void): EngineConsumer {
    const consumer: LocalConsumer = {
      service,
      deliver,
      pace: new Pace(),
      free: concurrency,
      isTaking: false,
      isStopped: false,
      isTakeDue: false,
      isTakeStale: false,
      onIdle: [],
    }
    const name = noticedName(service)
    const named = this.#byName.get(name) ?? new Set()
    this.#byName.set(name, named.add(consumer))
    this.#consumers.add(consumer)
    // The new consumer takes over a stopped consumer's jobs, or the two together could exceed the concurrency.
    for (const delivery of this.#held.values()) {
      if (delivery.service !== service || !delivery.consumer.isStopped) continue
      delivery.consumer = consumer
      if (!delivery.isFree) consumer.free--
    }
    this.#look([consumer])
    return {
      stop: async () => {
        consumer.isStopped = true
        this.#consumers.delete(consumer)
        this.#postponed.delete(consumer)
        this.#withQuarantined.delete(consumer)
        if (named.delete(consumer) && named.size === 0) this.#byName.delete(name)
        if (consumer.isTaking) await new Promise<void>((resolve) => consumer.onIdle.push(resolve))
      },
    }
  }

  stopAll(): void {
    this.#isClosing = true
    for (const consumer of this.#consumers) consumer.isStopped = true
    this.#consumers.clear()
    this.#turn.close()
    this.#cancelTimer?.()
  }

  /** Returns the parked jobs to the queue, as a part of the transaction in which this process leaves. */
  returnParked(now: number): void {
    for (const { held } of this.#parked) this.#deps.jobStore.requeue(held, held.attempt, 0, now)
  }

  /** Returns the pauses and limits. Call it inside a read or a transaction. */
  rules(): Rules {
    const { records } = this.#deps
    return this.#rules.read(records.get(pausesName), records.get(limitsName))
  }

  // ---- taking jobs

  /** Takes runnable jobs, for one service or all of them, on behalf of consumers with free slots. */
  look(service?: string): void {
    this.#look(service === undefined ? this.#consumers : (this.#byName.get(noticedName(service)) ?? []))
  }

  /** Looks for jobs for these consumers, and for due delayed jobs of any service. */
  #look(consumers: Iterable<LocalConsumer>): void {
    for (const consumer of consumers) if (!consumer.isStopped) this.#withQuarantined.add(consumer)
    // A consumer that cannot take jobs now looks again when its take ends, or when one of its jobs is settled.
    const takers = [...consumers].filter(mayTake)
    const any = takers[0] ?? this.#anyTaker()
    if (any === undefined) return
    try {
      this.#deps.read(() => this.#lookNow(takers, any))
    } catch (error) {
      log('%O', error)
      for (const consumer of takers) this.#postponed.add(consumer)
      this.#lookIn(againMs)
    }
  }

  #anyTaker(): LocalConsumer | undefined {
    for (const consumer of this.#consumers) if (mayTake(consumer)) return consumer
    return undefined
  }

  #lookNow(takers: readonly LocalConsumer[], any: LocalConsumer): void {
    const { jobStore, clock } = this.#deps
    const now = Math.floor(clock.wall())
    const due = jobStore.nextDue()
    // each take makes due jobs ready, and their notices reach the other consumers
    if (due <= now) void this.#take(any)
    else if (due !== Infinity) this.#lookIn(due + 1 - now)
    for (const consumer of takers) {
      if (!mayTake(consumer)) continue
      const first = jobStore.first(consumer.service)
      if (first === undefined) {
        this.#withQuarantined.delete(consumer)
        continue
      }
      const waitMs = this.#allowedAt(consumer, now) - now
      if (waitMs > 0) this.#postpone(consumer, Math.min(Math.ceil(waitMs), rulesLookMs))
      else if (first.rank < quarantineRank) void this.#take(consumer)
    }
    const next = this.#nextInTurn(now)
    if (next !== undefined && mayTake(next)) void this.#take(next)
  }

  /** The consumer that may take a quarantined job now: the one whose job comes first, over all services. */
  #nextInTurn(now: number): LocalConsumer | undefined {
    if (!this.#turn.isFree || this.#turnTaker !== undefined) return undefined
    let next: { consumer: LocalConsumer; rank: number; seq: number } | undefined
    for (const consumer of this.#withQuarantined) {
      if (consumer.free <= 0) continue
      const first = this.#deps.jobStore.first(consumer.service, quarantineRank)
      if (first === undefined) this.#withQuarantined.delete(consumer)
      else if (next !== undefined && (first.rank - next.rank || first.seq - next.seq) >= 0) continue
      else if (this.#allowedAt(consumer, now) <= now) next = { consumer, ...first }
    }
    return next?.consumer
  }

  #postpone(consumer: LocalConsumer, ms: number): void {
    this.#postponed.add(consumer)
    this.#lookIn(ms)
  }

  /** Schedules a check for jobs in `ms`, unless one is due sooner. */
  #lookIn(ms: number): void {
    const { clock } = this.#deps
    if (clock.now() + ms >= this.#lookAt) return
    this.#lookAt = clock.now() + ms
    this.#cancelTimer?.()
    this.#cancelTimer = afterLong(clock, ms, () => {
      const consumers = [...this.#postponed]
      this.#postponed.clear()
      this.#lookAt = Infinity
      this.#look(consumers)
    })
  }

  /** When the rules let a consumer take its next job. */
  #allowedAt(consumer: LocalConsumer, now: number): number {
    const { service, pace } = consumer
    const { paused, limits } = this.rules()
    const perSecond = limits.get(service)
    if (paused.has(service)) return Infinity
    if (perSecond === undefined) return now
    // A rate-limited consumer with a parked job takes no more, or all would begin at once when slots free up.
    for (const parked of this.#parked) if (parked.consumer === consumer) return Infinity
    return pace.dueAt(lastStartOf(this.#deps.records.get(rateName(service))), perSecond, now)
  }

  async #take(consumer: LocalConsumer): Promise<void> {
    consumer.isTaking = true
    consumer.isTakeDue = consumer.isTakeStale = false
    let isPaced = false
    // The take runs last in its transaction, so that jobs settled in that transaction make room for new jobs.
    const taken = await this.#deps.writer
      .writeLast((jobStore, now) => {
        jobStore.promoteDue(now)
        if (consumer.isStopped || consumer.free <= 0) return []
        const { paused, limits } = this.rules()
        const perSecond = limits.get(consumer.service)
        isPaced = perSecond !== undefined
        if (paused.has(consumer.service)) return []
        if (perSecond !== undefined) return this.#takePaced(consumer, perSecond, now)
        return this.#takeSome(consumer, consumer.free, now)
      })
      .catch((error: unknown) => {
        log('%O', error)
        return undefined
      })
    for (const held of taken ?? []) {
      if (!consumer.isTakeStale || this.#isHeld(held)) this.#deliver(consumer, held, isPaced)
      else this.#dropCancelled(held)
    }
    // Cleared only after the deliveries, because a job that is settled during its delivery sets `isTakeDue`.
    consumer.isTaking = false
    for (const resolve of consumer.onIdle.splice(0)) resolve()
    if (this.#turnTaker === consumer) this.#turnTaker = undefined
    if (taken === undefined) this.#postpone(consumer, againMs)
    else if (consumer.isTakeDue && !consumer.isStopped) void this.#take(consumer)
    else this.#look([consumer])
  }

  #takeSome(consumer: LocalConsumer, limit: number, now: number): HeldJob[] {
    const { jobStore, process } = this.#deps
    if (this.#nextInTurn(now) !== consumer) return jobStore.take(consumer.service, process, limit)
    this.#turnTaker = consumer
    const taken = jobStore.takeQuarantined(consumer.service, process)
    return limit === taken.length
      ? taken
      : [...taken, ...jobStore.take(consumer.service, process, limit - taken.length)]
  }

  /** A job that was cancelled before its delivery is never settled, so its successor has to be freed here. */
  #dropCancelled(held: HeldJob): void {
    const { writer, clock } = this.#deps
    writer
      .write((jobStore) => jobStore.endLingering(held.token))
      .catch((error: unknown) => {
        log('%O', error)
        if (!this.#isClosing) clock.after(againMs, () => this.#dropCancelled(held))
      })
  }

  #takePaced(consumer: LocalConsumer, perSecond: number, now: number): HeldJob[] {
    const { records } = this.#deps
    const { service, pace, free } = consumer
    if (this.#allowedAt(consumer, now) > now) return []
    const rate = records.get(rateName(service))
    const lastStart = lastStartOf(rate)
    const taken = this.#takeSome(consumer, pace.allowed(lastStart, perSecond, now, free), now)
    if (taken.length > 0) records.replace(rateRecord(service, rate, pace.use(lastStart, perSecond, now, taken.length)))
    return taken
  }

  #deliver(consumer: LocalConsumer, held: HeldJob, isPaced: boolean): void {
    const { token, service, bytes, attempt, losses } = held
    const id = ++this.#ids
    const delivery: LocalDelivery = {
      id,
      token,
      service,
      bytes,
      attempt,
      isDoubtful: false,
      isPaced,
      isQuarantined: losses >= quarantineLosses,
      held,
      consumer,
      isFree: false,
    }
    this.#held.set(id, delivery)
    consumer.free--
    if (delivery.isQuarantined) {
      this.#parked.add(delivery)
      this.#turn.take(delivery)
      this.#turn.limit(delivery)
    }
    consumer.deliver(delivery)
  }

  // ---- held jobs

  /** Reports a job if it was cancelled while this process holds it. Without a token, looks at all. */
  checkCancelled(token?: string): void {
    for (const consumer of this.#consumers) consumer.isTakeStale = true
    for (const { id, held, isFree } of this.#held.values()) {
      if (isFree || (token !== undefined && held.token !== token) || this.#isHeld(held)) continue
      for (const listener of this.cancelListeners) listener({ id, token: held.token })
    }
  }

  /** Returns true if the queue can't be read, which is safe because a cancelled job keeps its outcome anyway. */
  #isHeld(held: HeldJob): boolean {
    try {
      return this.#deps.read(() => this.#deps.jobStore.isHeld(held))
    } catch (error) {
      log('%O', error)
      return true
    }
  }

  /** The job of a delivery; undefined once that is settled. */
  heldOf({ id }: Delivery): HeldJob | undefined {
    return this.#held.get(id)?.held
  }

  requeue(delivery: Delivery, delayMs: number, counting: Counting): Promise<void> {
    return this.settle(delivery, (held, jobStore, now) => {
      jobStore.requeue(held, nextAttempt(held.attempt, counting), delayMs, now)
    })
  }

  async park({ id }: Delivery): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return
    this.#parked.add(delivery)
    await this.#deps.writer.write((jobStore) => jobStore.park(delivery.held))
  }

  async begin(given: Delivery): Promise<boolean> {
    const delivery = this.#held.get(given.id)
    if (delivery === undefined) return false
    const { service, held, isPaced } = delivery
    const mayBegin = await this.#deps.writer.write((jobStore) => {
      const { paused, limits } = this.rules()
      return !paused.has(service) && (isPaced || !limits.has(service)) && jobStore.unpark(held)
    })
    if (!mayBegin) await this.requeue(given, 0, 'uncounted')
    this.#parked.delete(delivery)
    this.#turn.limit(delivery)
    if (isPaced) this.look(service)
    return mayBegin
  }

  async refund({ id }: Delivery): Promise<void> {
    const { writer, records } = this.#deps
    const delivery = this.#held.get(id)
    if (delivery?.isPaced !== true) return
    const { service, consumer } = delivery
    delivery.isPaced = false
    await writer.write(() => {
      const rate = records.get(rateName(service))
      const lastStart = consumer.pace.refund(lastStartOf(rate))
      if (lastStart !== undefined) records.replace(rateRecord(service, rate, lastStart))
    })
  }

  /** Runs the step that ends a delivery, unless that has ended already. */
  settle({ id }: Delivery, settle: HeldStep<void>): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return Promise.resolve()
    const { consumer, held } = delivery
    const settled = this.#deps.writer.write((jobStore, now, notices) => {
      settle(held, jobStore, now, notices)
      if (!delivery.isFree) delivery.consumer.free++
      delivery.isFree = true
    })
    // takes the next job in the same transaction; if a take is being committed already, in the one after it
    if (consumer.isTaking) consumer.isTakeDue = true
    else if (!consumer.isStopped) void this.#take(consumer)
    return settled.then(
      () => {
        this.#held.delete(id)
        if ((this.#parked.size > 0 && this.#parked.delete(delivery)) || delivery.consumer !== consumer) {
          this.look(held.service)
        }
        this.#turn.end(delivery)
      },
      (error: unknown) => {
        if (delivery.isFree && this.#held.has(id)) {
          delivery.isFree = false
          delivery.consumer.free--
        }
        throw error
      },
    )
  }
}

function mayTake({ isTaking, isStopped, free }: LocalConsumer): boolean {
  return !isTaking && !isStopped && free > 0
}
