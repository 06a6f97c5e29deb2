import { aliveTimers } from '../../common/async/timers.js'
import { deferred, within } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineRecords, Rules } from '../engine.js'
import { aheadMs, Pace, slackMs } from '../pace.js'
import { lastStartOf, rateName, rateRecord } from '../rules.js'
import { Puller, type PullerDeps } from './puller.js'
import { Rechecks } from './rechecks.js'
import type { StreamRules } from './rules.js'

const log = createDebug('telepathine:queue')

/** The delay before retrying a request for a rate limit permit when the server didn't respond. */
const againMs = 100

/** `free`: the job may start. `paced`: it may start, and has a rate limit permit. `back`: it must be returned. */
export type Passage = 'free' | 'paced' | 'back'

export interface StreamConsumerDeps {
  readonly service: string
  readonly pull: Omit<PullerDeps, 'room'>
  readonly rules: StreamRules
  readonly records: EngineRecords
  /** Makes the server drop pull requests that have ended. */
  readonly flush: () => Promise<void>
}

interface Turn {
  readonly since: number
  /** Stores that the job has not begun. Undefined once it was called. */
  park: (() => void) | undefined
  readonly pass: (passage: Passage) => void
}

/**
 * Pulls a service's jobs, subject to its pause state and rate limit. When rate limited, it pulls only the jobs that
 * can start soon. These wait in line for permits to start, which all processes take from one shared record.
 */
export class StreamConsumer {
  readonly rechecks = new Rechecks()
  readonly #deps: StreamConsumerDeps
  readonly #puller: Puller
  readonly #pace = new Pace()
  /** By the id of the delivery. */
  readonly #line = new Map<number, Turn>()
  /** Deliveries that were received, and neither passed on nor returned. */
  readonly #pending = new Set<number>()
  /** Deliveries that were passed on, and wait for a slot. */
  readonly #parked = new Set<number>()
  readonly #unwatch: () => void
  /** Jobs per second, or 0 while paused. */
  #perSecond: number
  /** Consecutive jobs that needed no permit, such as delayed ones. That many extra jobs are pulled to get past them. */
  #skipped = 0
  /** Resolves once no pull request sent under a looser rule is still in flight. */
  #recalled: Promise<void> = Promise.resolve()
  #wake: (() => void) | undefined
  #isServing = false
  #isStopped = false

  constructor(deps: StreamConsumerDeps, rules: Rules, slots: number) {
    this.#deps = deps
    this.#perSecond = this.#rateOf(rules)
    this.#puller = new Puller({ ...deps.pull, room: () => this.#room() }, slots)
    this.#unwatch = deps.rules.watch((latest) => this.#follow(latest))
  }

  /** Whether jobs may begin without {@link StreamConsumer.pass}. */
  get isFree(): boolean {
    return this.#perSecond === Infinity && this.#deps.rules.known !== undefined
  }

  get isStopped(): boolean {
    return this.#isStopped
  }

  received(id: number): void {
    this.#pending.add(id)
  }

  /** Resolves when a job may begin, or has to be returned. `park` is called if it has to wait. */
  async pass(id: number, park: () => void): Promise<Passage> {
    await this.#deps.rules.current()
    this.#skipped = 0
    if (this.#perSecond === Infinity) return 'free'
    if (this.#isStopped || this.#line.size >= this.#window()) return this.#recalled.then(() => 'back')
    return new Promise((pass) => {
      this.#line.set(id, { since: performance.now(), park, pass })
      void this.#serve()
    })
  }

  /** A job is passed on to the dispatcher. */
  delivered(id: number): void {
    this.#pending.delete(id)
    if (this.#perSecond !== Infinity) this.#puller.look()
  }

  /** A rate-limited consumer stops pulling while a job is parked, or the jobs would burst when slots free up. */
  parked(id: number): void {
    this.#parked.add(id)
  }

  /** A parked job begins. */
  begun(id: number): void {
    if (this.#parked.delete(id)) this.#puller.look()
  }

  /** Whether the rules still allow a parked job to begin. */
  async allows(isPaced: boolean): Promise<boolean> {
    const perSecond = this.#rateOf(await this.#deps.rules.current())
    await this.#recalled
    return perSecond === Infinity || (perSecond > 0 && isPaced)
  }

  /** A job is acknowledged or returned. `hadTurn`: whether it had come as far as {@link StreamConsumer.pass}. */
  released(id: number, hadTurn: boolean): void {
    if (this.#pending.delete(id) && !hadTurn) this.#skipped++
    this.#parked.delete(id)
    this.#line.get(id)?.pass('back')
    this.#line.delete(id)
    this.#puller.release()
  }

  /** See {@link EngineControl.refund}. */
  async refund(): Promise<void> {
    const { records, service } = this.#deps
    const rate = await records.get(rateName(service))
    const lastStart = this.#pace.refund(lastStartOf(rate))
    if (lastStart !== undefined) await records.replace(rateRecord(service, rate, lastStart), [])
    this.#wake?.()
  }

  renew(): Promise<void> {
    return this.#puller.renew()
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    this.#unwatch()
    this.#recalled = this.#puller.stop().then(() => this.#deps.flush())
    this.#wake?.()
    await this.#recalled
  }

  #rateOf({ paused, limits }: Rules): number {
    return paused.has(this.#deps.service) ? 0 : (limits.get(this.#deps.service) ?? Infinity)
  }

  #follow(rules: Rules): void {
    const before = this.#perSecond
    this.#perSecond = this.#rateOf(rules)
    if (this.#perSecond >= before) this.#puller.look()
    else this.#recalled = this.#puller.recall(() => this.#deps.flush())
    if (this.#perSecond !== before) this.#wake?.()
  }

  /** The maximum number of jobs that can wait for a permit in this consumer. */
  #window(): number {
    return Math.ceil((this.#perSecond * slackMs) / 1_000)
  }

  #room(): number {
    // a job that had to be returned would count as running
    if (this.#deps.rules.known === undefined) return 0
    if (this.#perSecond === Infinity) return Infinity
    if (this.#perSecond === 0 || this.#parked.size > 0) return 0
    return this.#window() + (this.#line.size > 0 ? 0 : this.#skipped) - this.#pending.size
  }

  // ---- the line

  async #serve(): Promise<void> {
    if (this.#isServing) return
    this.#isServing = true
    while (this.#line.size > 0) {
      try {
        await this.#serveNext()
      } catch (error) {
        log('%s: %O', this.#deps.service, error)
        if (this.#isStopped) this.#passOn(Infinity, 'back')
        else await this.#sleep(againMs)
      }
    }
    this.#isServing = false
  }

  async #serveNext(): Promise<void> {
    const { rules, records, service } = this.#deps
    const perSecond = this.#isStopped ? 0 : this.#rateOf(await rules.current())
    if (perSecond === 0) return this.#recalled.then(() => this.#passOn(Infinity, 'back'))
    if (perSecond === Infinity) return this.#passOn(Infinity, 'free')
    const rate = await records.get(rateName(service))
    const lastStart = lastStartOf(rate)
    const now = Date.now()
    const dueAt = this.#pace.dueAt(lastStart, perSecond, now)
    const [first] = this.#line.values()
    if (first === undefined) return
    // A job that has waited longer asks earlier, so that no process loses every race for a permit.
    const earlyMs = Math.min((performance.now() - first.since) / 10, aheadMs / 2)
    if (dueAt - earlyMs > now) return this.#sleep(Math.min((dueAt - earlyMs - now) / 1.1 + 1, aheadMs))
    const startAt = Math.max(now, dueAt)
    const count = this.#pace.allowed(lastStart, perSecond, startAt, this.#line.size)
    const next = rateRecord(service, rate, this.#pace.use(lastStart, perSecond, startAt, count))
    if ((await records.replace(next, [])) === undefined) return this.#parkAll()
    if (startAt > Date.now()) await this.#sleep(startAt - Date.now())
    if (!this.#isStopped && this.#rateOf(await rules.current()) > 0) this.#passOn(count, 'paced')
  }

  #passOn(count: number, passage: Passage): void {
    for (const [id, { pass }] of [...this.#line].slice(0, count)) {
      this.#line.delete(id)
      pass(passage)
    }
  }

  #parkAll(): void {
    for (const turn of this.#line.values()) {
      turn.park?.()
      turn.park = undefined
    }
  }

  /** Ends early when the rule changes or the consumer stops. */
  #sleep(ms: number): Promise<void> {
    this.#parkAll()
    const { promise, resolve } = deferred()
    this.#wake = resolve
    return within(aliveTimers, ms, promise)
  }
}
