import { afterLong } from '../../common/time/clock.js'
import { describe } from '../../common/arguments.js'
import { warnOnce } from '../../common/warnings.js'
import { TelepathineError } from '../../common/errors.js'
import type { PeerPort } from '../../peer/port.js'
import { need } from '../../queue/capabilities.js'
import type { Engine } from '../../queue/engine.js'
import type { LockHold, Locks } from '../../queue/locks.js'
import type { Queue } from '../../queue/queue.js'
import { Cancellations } from './cancellations.js'
import { type AskHolders, JobClaims } from './claims.js'
import { Consumers } from './consumers.js'
import { CallError } from '../errors.js'
import { decodeJob, decodeOutcome, encodeJob, jobError, type JobRecord, keyedToken, newToken } from './job.js'
import { listJobs, listRunning, type RunningQuestion } from './job-lists.js'
import { JobStore } from './job-store.js'
import {
  checkRate,
  checkToken,
  deadSettings,
  enqueueSettings,
  nameBytes,
  outcomeSettings,
  scheduleSettings,
} from '../options.js'
import { Leader } from '../schedules/leader.js'
import { QueueHealth } from '../queues/queue-health.js'
import { QueueIdentity } from '../queues/queue-identity.js'
import type { Roster } from '../routing/roster.js'
import type { HandlerRunner } from '../server/runner.js'
import { Scheduler } from '../schedules/scheduler.js'
import type { Service } from '../server/service.js'
import { Settlement } from './settlement.js'
import { OutcomeCounts } from '../stats.js'
import { CallTrace } from '../tracing.js'
import type {
  DeadJob,
  DeadOptions,
  EnqueueOptions,
  JobInfo,
  JobsOptions,
  JobsPage,
  OutcomeOptions,
  QueueInfo,
  ScheduleOptions,
  Settled,
} from '../types.js'

/** What durable jobs need of the dispatcher. */
export interface DurableParts {
  readonly port: PeerPort
  readonly runner: HandlerRunner
  readonly roster: Roster
  readonly queue: Queue
  readonly maxPayloadBytes: number
  readonly stacks: boolean
}

/** A question to the peers that run jobs. Peers of 1.0.0 answer false. */
export type JobQuestion =
  | { readonly want: 'progress'; readonly token: string }
  /** `isStored`: whether the engine has the outcome already. */
  | { readonly want: 'cancel'; readonly token: string; readonly isStored?: boolean }
  | RunningQuestion

export interface JobAnswer {
  readonly isHeld: boolean
  readonly progress?: unknown
  readonly running?: readonly JobInfo[]
}

/** The durable jobs of a peer: enqueues them, waits for their outcomes, and consumes them for its services. */
export class DurableJobs {
  /** Outcomes of `enqueue`, for metrics. */
  readonly enqueued = new OutcomeCounts()
  /** One function for each dispatcher that was given the queue and has not stopped. */
  readonly askers = new Set<AskHolders>()
  /** Whether the last dispatcher that was given the queue stops, or has stopped. */
  isStopping = false
  readonly scheduler: Scheduler
  readonly cancellations: Cancellations
  readonly #port: PeerPort
  readonly #store: JobStore
  readonly #claims: JobClaims
  readonly #settlement: Settlement
  readonly #consumers: Consumers
  /** Functions that reject a wait for an outcome, and the owner of each. */
  readonly #waits = new Map<(why: Error) => void, object>()
  /** With functions that take their names out of the peer's advert. */
  readonly #leaders = new Map<Leader, () => void>()
  readonly #identity: QueueIdentity
  readonly #health: QueueHealth
  readonly #locks: Locks
  readonly #leaveQueue: () => void

  constructor({ port, runner, roster, queue, maxPayloadBytes, stacks }: DurableParts) {
    this.#health = new QueueHealth(port, queue)
    const store = new JobStore(queue.engine, port, maxPayloadBytes, this.#health.failed)
    this.#port = port
    this.#store = store
    this.#locks = queue.locks
    this.#claims = new JobClaims(port, store, this.askers)
    this.#settlement = new Settlement(port, store, stacks)
    this.#consumers = new Consumers({ port, runner, store, claims: this.#claims, settlement: this.#settlement })
    this.cancellations = new Cancellations({
      port,
      store,
      consumers: this.#consumers,
      claims: this.#claims,
      settlement: this.#settlement,
    })
    this.#identity = new QueueIdentity(port, queue, roster)
    this.scheduler = new Scheduler({ port, engine: queue.engine, identity: this.#identity })
    if (port.isRunning) this.scheduler.start()
    this.#leaveQueue = queue.use((why) => this.#end(why))
  }

  get engine(): Engine {
    return this.#store.engine
  }

  // ---- for senders

  async enqueue(name: string, input: unknown, options: EnqueueOptions): Promise<string> {
    const port = this.#port
    if (!port.isRunning) {
      throw new TelepathineError('ERR_STOPPED', `${port.name} does not run: start() it and wait for ready()`)
    }
    nameBytes('name', name, 'ERR_KEY')
    const settings = enqueueSettings(options, this.engine.priorityMax, port.clock.wall())
    const trace = CallTrace.of(port.name, name, 'enqueue')
    const add = (): Promise<string> => this.#add(name, input, settings, trace?.bytes)
    try {
      const token = await (trace === undefined ? add() : trace.follow(add))
      this.enqueued.add(name, undefined)
      return token
    } catch (error) {
      const code = error instanceof TelepathineError ? error.code : 'ERR_QUEUE'
      this.enqueued.add(name, code)
      if (code === 'ERR_QUEUE') this.#health.failed(error)
      throw error
    }
  }

  async #add(
    service: string,
    value: unknown,
    settings: ReturnType<typeof enqueueSettings>,
    trace: Uint8Array | undefined,
  ): Promise<string> {
    const { name: from, clock } = this.#port
    const { key, delayMs, priority, attempts, backoffMs, expiresAt, timeoutMs, after } = settings
    if (after !== undefined) await this.#warnOfUnknown(service, after)
    const stored = this.#store.put(value, false)
    const input = stored instanceof Promise ? await stored : stored
    const enqueuedAt = clock.wall()
    const job: JobRecord = { from, key, attempts, backoffMs, expiresAt, enqueuedAt, trace, input, timeoutMs, after }
    const token = key === undefined ? newToken(enqueuedAt, this.engine.random) : keyedToken(service, key)
    const isKeyed = key !== undefined
    const isStored = await this.engine.add({
      token,
      service,
      bytes: encodeJob(job),
      delayMs,
      priority,
      isKeyed,
      after: after && { tokens: after, expiresAt },
    })
    // keep the blob after an error, as the job may be stored all the same
    if (isStored === false) this.#store.dropBlob(input)
    return token
  }

  async #warnOfUnknown(service: string, tokens: readonly string[]): Promise<void> {
    const control = need(this.engine, 'control', 'after')
    const known = await Promise.all(tokens.map((token) => control.has(token)))
    const unknown = tokens.find((_, at) => known[at] === false)
    if (unknown === undefined) return
    const why = 'it is of another queue, or its outcome is older than keep'
    const message = `after of ${describe(service)} has the unknown job ${unknown}, which counts as done: ${why}`
    warnOnce(`after ${service}`, message)
  }

  /** Waits for the outcome of a job. {@link DurableJobs.stopWaits} ends the waits of an owner. */
  async outcome(givenToken: string, options: OutcomeOptions, owner: object): Promise<unknown> {
    const token = checkToken(givenToken)
    const { timeoutMs, signal } = outcomeSettings(options)
    const { engine } = this
    const { promise, resolve, reject } = deferred<Uint8Array>()
    let isOver = false
    const found = (stored: Uint8Array): void => {
      const ended = this.cancellations.handlerEnded(token, stored, () => isOver)
      if (ended === undefined) resolve(stored)
      else
        ended.then(
          () => resolve(stored),
          () => resolve(stored),
        )
    }
    const onAbort = (): void => reject(new CallError('ERR_ABORTED', 'the wait was aborted', { cause: signal?.reason }))
    if (signal?.aborted === true) onAbort()
    signal?.addEventListener('abort', onAbort)
    const cancelTimer = afterLong(this.#port.clock, timeoutMs, () => {
      reject(new CallError('ERR_TIMEOUT', `job ${token} had no outcome within ${timeoutMs} ms; it goes on`))
    })
    const look = (known?: Uint8Array): void => {
      if (known === undefined) engine.outcome(token).then((stored) => stored && found(stored), reject)
      else found(known)
    }
    let unwatch = (): void => undefined
    this.#waits.set(reject, owner)
    try {
      const watching = engine.watch(token, look)
      // the wait may end before the watch has begun
      unwatch = () =>
        void watching.then(
          (end) => end(),
          () => undefined,
        )
      watching.catch(reject)
      return await this.#store.result(await promise.catch(maybeExecuted), token)
    } finally {
      isOver = true
      this.#waits.delete(reject)
      unwatch()
      cancelTimer()
      signal?.removeEventListener('abort', onAbort)
    }
  }

  stopWaits(owner: object, why: string): void {
    for (const [reject, each] of this.#waits) if (each === owner) reject(new TelepathineError('ERR_STOPPED', why))
  }

  async peek(givenToken: string): Promise<Settled | undefined> {
    const token = checkToken(givenToken)
    const stored = await this.engine.outcome(token)
    if (stored === undefined) return undefined
    return this.#store.result(stored, token).then(
      (value) => ({ value }),
      (error: Error) => ({ error }),
    )
  }

  async has(token: string): Promise<boolean> {
    return (await this.engine.control?.has(checkToken(token))) !== false
  }

  async queues(): Promise<QueueInfo[]> {
    const [counted, rules] = await Promise.all([this.engine.depths(), this.engine.control?.rules()])
    const depths = new Map(counted.map(({ service, ...counts }) => [service, counts]))
    const unreadableCounts = this.#settlement.unreadableCounts()
    const { paused = new Set<string>(), limits = new Map<string, number>() } = rules ?? {}
    // a pause and a limit are shown even if no job has the name
    const strangers = this.#identity.strangers()
    const names = new Set([...depths.keys(), ...paused, ...limits.keys(), ...strangers.keys()])
    return [...names].toSorted().map((name) => {
      const otherQueues = strangers.get(name)
      const unreadable = unreadableCounts.get(name)
      const perSecond = limits.get(name)
      return {
        name,
        ...(depths.get(name) ?? { waiting: 0, delayed: 0, running: 0, dead: 0 }),
        ...(unreadable !== undefined && { unreadable }),
        ...(paused.has(name) && { isPaused: true }),
        ...(perSecond !== undefined && { perSecond }),
        ...(otherQueues !== undefined && { otherQueues }),
      }
    })
  }

  /** @param ask asks all peers */
  async jobs(
    name: string,
    options: JobsOptions,
    ask: (question: JobQuestion) => Promise<readonly JobAnswer[]>,
  ): Promise<JobsPage> {
    nameBytes('name', name, 'ERR_KEY')
    return listJobs(this.engine, name, options, ask)
  }

  // ---- dead letters

  async dead(name: string, options: DeadOptions): Promise<DeadJob[]> {
    nameBytes('name', name, 'ERR_KEY')
    const { limit, large } = deadSettings(options)
    const letters = await this.engine.dead(name, limit)
    return Promise.all(
      letters.map(async ({ token, bytes, outcome }) => {
        const job = decodeJob(bytes)
        const failure = decodeOutcome(outcome)
        const isLarge = job?.input.blob !== undefined
        return {
          token,
          name,
          input: large || !isLarge ? await this.#readInput(job) : undefined,
          isLarge,
          key: job?.key,
          from: job?.from ?? '',
          enqueuedAt: job?.enqueuedAt ?? 0,
          attempts: failure?.attempt ?? 0,
          error:
            failure?.isDone === false ? jobError(failure) : new CallError('ERR_VALUE', 'the outcome cannot be read'),
        }
      }),
    )
  }

  /** Undefined when the input cannot be read. */
  async #readInput(job: JobRecord | undefined): Promise<unknown> {
    try {
      return job && (await this.#store.value(job.input))
    } catch (error) {
      if (error instanceof TelepathineError && error.code === 'ERR_VALUE') return undefined
      throw error
    }
  }

  /** Answers another peer, or this one, about a job that may be held here. */
  async answer(question: JobQuestion): Promise<JobAnswer> {
    if (question.want === 'cancel') {
      return { isHeld: await this.cancellations.cancelHere(question.token, question.isStored === true) }
    }
    if (question.want === 'running') {
      return { isHeld: false, running: listRunning(this.#consumers.runningCalls(), this.#port.name, question) }
    }
    const call = this.#consumers.running(question.token)
    return call === undefined ? { isHeld: false } : { isHeld: true, progress: call.lastChunk }
  }

  /** Pauses the jobs of a name on all peers, or resumes them. */
  async pause(name: string, isPaused: boolean): Promise<void> {
    nameBytes('name', name, 'ERR_KEY')
    await need(this.engine, 'control', isPaused ? 'pause' : 'resume').setRule(name, { isPaused })
  }

  async limit(name: string, perSecond: number): Promise<void> {
    nameBytes('name', name, 'ERR_KEY')
    await need(this.engine, 'control', 'limit').setRule(name, { perSecond: checkRate(perSecond) })
  }

  retry(token: string): Promise<boolean> {
    return this.engine.revive(checkToken(token))
  }

  discard(token: string): Promise<boolean> {
    return this.cancellations.discard(checkToken(token))
  }

  // ---- for workers

  serve(service: Service): void {
    if (!this.isStopping) this.#consumers.serve(service)
  }

  /** Stops to consume jobs for a service. Running jobs have `graceMs` to finish. */
  withdraw(service: Service, graceMs: number): Promise<void> {
    return this.#consumers.withdraw(service, graceMs)
  }

  /** Whether a job runs here or waits for a slot. */
  isHeld(token: string): boolean {
    return this.#claims.has(token)
  }

  /** Another peer is dead: the engine gives its jobs to others, once it is certain. */
  peerLost(peer: string): void {
    this.engine.lost(peer)
  }

  // ---- schedules and leaders

  schedule(name: string, when: unknown, input: unknown, options: ScheduleOptions): Promise<void> {
    nameBytes('name', name, 'ERR_KEY')
    need(this.engine, 'records', 'a schedule')
    return this.scheduler.define(name, when, input, scheduleSettings(options, this.engine.priorityMax))
  }

  /**
   * Has this peer stand for leader whenever it runs.
   *
   * @throws TelepathineError `ERR_OPTION` if the engine has no locks
   */
  lead(name: string, act: (hold: LockHold) => unknown, failed: (thrown: unknown) => void): Leader {
    need(this.engine, 'locks', 'lead')
    const leader = new Leader({ name, act, locks: this.#locks, clock: this.#port.clock, failed })
    this.#leaders.set(leader, this.#identity.lead(name))
    if (this.#port.isRunning) leader.start()
    return leader
  }

  /** Resolves when the leader's function has ended. */
  stopLeader(leader: Leader, why: string): Promise<void> {
    this.#leaders.get(leader)?.()
    this.#leaders.delete(leader)
    return leader.stop(why)
  }

  started(): void {
    this.scheduler.start()
    for (const leader of this.#leaders.keys()) leader.start()
  }

  // ---- the end

  /** The peer stops: gives back all jobs at once. */
  stopping(): void {
    this.scheduler.stop()
    for (const leader of this.#leaders.keys()) void leader.stop(`${this.#port.name} was stopped`)
    void this.#consumers.withdrawAll(0)
  }

  async stop(graceMs: number): Promise<void> {
    this.isStopping = true
    await this.#consumers.withdrawAll(graceMs)
    this.#end(new TelepathineError('ERR_STOPPED', 'the dispatcher that was given the queue has stopped'))
  }

  #end(why: TelepathineError): void {
    this.scheduler.stop()
    this.#identity.end()
    this.#health.end()
    this.#leaveQueue()
    this.cancellations.end()
    for (const reject of this.#waits.keys()) reject(why)
    this.#consumers.end(why.message)
    this.#store.end()
  }
}

/** A wait for an outcome failed. The job may have been executed all the same. */
function maybeExecuted(error: unknown): never {
  if (!(error instanceof TelepathineError)) throw error
  throw new CallError(error.code, error.message, { maybeExecuted: true, cause: error.cause })
}

function deferred<T>() {
  let resolve: (value: T) => void = () => undefined
  let reject: (error: unknown) => void = () => undefined
  const promise = new Promise<T>((yes, no) => {
    resolve = yes
    reject = no
  })
  return { promise, resolve, reject }
}
