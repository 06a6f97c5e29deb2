import { afterLong } from '../common/clock.js'
import { createDebug } from '../common/debug.js'
import { isThenable } from '../common/arguments.js'
import { type ErrorCode, TelepathineError } from '../gossip/errors.js'
import type { PeerPort } from '../peer/port.js'
import type { Delivery, EngineConsumer } from '../queue/engine.js'
import type { JobClaims } from './claims.js'
import { settledWithin } from './deadlines.js'
import { CallError, refusalCode } from './errors.js'
import { emitAll, iteratorOf, refusalOf, runHandler } from './handler.js'
import { decodeJob, decodeOutcome, decodeStoredValue, type JobRecord, type StoredValue } from './job.js'
import { cancelledError, JobCall } from './jobcall.js'
import { isEngineFailure, type JobStore } from './jobstore.js'
import type { RateLimits } from './ratelimits.js'
import type { HandlerRunner } from './runner.js'
import type { Service } from './service.js'
import type { Settlement } from './settlement.js'
import { ServeTrace } from './tracing.js'

const log = createDebug('telepathine:work')

/** When a consumer ends, the engine has this long to store outcomes and to take back the rest. */
const settleMs = 5_000

export interface ConsumerParts {
  readonly port: PeerPort
  readonly runner: HandlerRunner
  readonly store: JobStore
  readonly claims: JobClaims
  readonly settlement: Settlement
  readonly limits: RateLimits
  /** Whether jobs of this name have to wait. */
  readonly isPaused: (name: string) => boolean
}

const noConsumer: EngineConsumer = { stop: async () => undefined }

/** Consumes the jobs of one service. */
interface Consumer {
  readonly service: Service
  /** The engine's side of the consumer. */
  engineConsumer: Promise<EngineConsumer>
  readonly running: Set<JobCall>
  /** Deliveries that wait for their time or a slot, with functions that give up the wait. */
  readonly waiting: Map<Delivery, () => void>
  isClosed: boolean
  isPaused: boolean
  /** Called when {@link running} becomes empty. */
  onIdle: () => void
}

/** Consumes jobs from the queue for the services of a peer, and runs their handlers. */
export class Consumers {
  readonly #parts: ConsumerParts
  readonly #consumers = new Map<Service, Consumer>()

  constructor(parts: ConsumerParts) {
    this.#parts = parts
  }

  /** Starts to consume jobs for a service, as many at a time as its concurrency allows. */
  serve(service: Service): void {
    const { store, isPaused } = this.#parts
    if (this.#consumers.has(service) || store.isEnded) return
    const { name } = service
    const consumer: Consumer = {
      service,
      engineConsumer: Promise.resolve(noConsumer),
      running: new Set(),
      waiting: new Map(),
      isClosed: false,
      isPaused: isPaused(name),
      onIdle: () => undefined,
    }
    this.#consumers.set(service, consumer)
    if (!consumer.isPaused) this.#consume(consumer)
  }

  #consume(consumer: Consumer): void {
    const { port, store } = this.#parts
    const { name, settings: { concurrency } } = consumer.service
    const take = async (): Promise<EngineConsumer> => {
      if (consumer.isClosed) throw new TelepathineError('ERR_STOPPED', `${name} was withdrawn`)
      await store.engine.join(port.name)
      return store.engine.consume(name, concurrency, (delivery) => void this.#take(consumer, delivery))
    }
    consumer.engineConsumer = settledConsumer(consumer).then(() => store.persist(take))
    consumer.engineConsumer.catch((error: unknown) => log('%s: %O', name, error))
  }

  /** Begins no more jobs of paused names, and continues with those that are not paused any more. */
  updatePauses(): void {
    for (const consumer of this.#consumers.values()) {
      const isPaused = this.#parts.isPaused(consumer.service.name)
      if (consumer.isPaused === isPaused) continue
      consumer.isPaused = isPaused
      if (isPaused) this.#pause(consumer)
      else this.#consume(consumer)
    }
  }

  #pause(consumer: Consumer): void {
    consumer.engineConsumer = settledConsumer(consumer).then(async (engineConsumer) => {
      await engineConsumer.stop()
      return noConsumer
    })
    consumer.engineConsumer.catch((error: unknown) => log('%s: %O', consumer.service.name, error))
    this.#returnWaiting(consumer)
  }

  /** Gives back the deliveries that wait for a slot. */
  #returnWaiting({ waiting }: Consumer): void {
    const { claims, settlement } = this.#parts
    for (const [delivery, leave] of waiting) {
      leave()
      void settlement.release(delivery).finally(() => claims.release(delivery.token))
    }
    waiting.clear()
  }

  /**
   * Stops to consume jobs for a service. Running jobs have `graceMs` to finish; then they are aborted and given back.
   * Resolves at most five seconds later, even if the engine does not answer.
   */
  async withdraw(service: Service, graceMs: number): Promise<void> {
    const consumer = this.#consumers.get(service)
    if (consumer === undefined) return
    this.#consumers.delete(service)
    const { port: { clock }, claims, settlement } = this.#parts
    const graceEndsAt = clock.now() + graceMs
    const waiting = this.#close(consumer)
    // without grace abort at once, before calls that the handlers make fail and count against the jobs
    const aborted = abortAll(consumer, graceMs > 0)
    // the engine puts back what it still delivers
    await settledWithin(clock, settleMs, [consumer.engineConsumer.then((ended) => ended.stop())])
    const released = waiting.map((delivery) =>
      settlement.release(delivery).finally(() => claims.release(delivery.token)))
    if (consumer.running.size > 0) {
      await new Promise<void>((resolve) => {
        const cancelTimer = afterLong(clock, graceEndsAt - clock.now(), resolve)
        consumer.onIdle = () => {
          cancelTimer()
          resolve()
        }
      })
    }
    const returned = [...aborted, ...abortAll(consumer, false)].map((delivery) => settlement.release(delivery))
    const settling = [...consumer.running].flatMap(({ isAborted, settled }) => (isAborted ? [] : settled ?? []))
    await settledWithin(clock, graceEndsAt + settleMs - clock.now(), [...released, ...returned, ...settling])
  }

  /** The job that runs here, if it does. */
  running(token: string): JobCall | undefined {
    return this.runningCalls().find(({ delivery }) => delivery.token === token)
  }

  /** The jobs that run here. */
  runningCalls(): JobCall[] {
    return [...this.#consumers.values()].flatMap(({ running }) => [...running].filter(({ isFinished }) => !isFinished))
  }

  /** Ends a job that runs here or waits for a slot. Returns whether there is one. */
  cancel(token: string): boolean {
    const call = this.running(token)
    if (call !== undefined) {
      call.isCancelled = true
      call.end(cancelledError())
      return true
    }
    const { claims, settlement } = this.#parts
    for (const { waiting } of this.#consumers.values()) {
      for (const [delivery, leave] of waiting) {
        if (delivery.token !== token) continue
        waiting.delete(delivery)
        leave()
        const settled = settlement.cancelled(delivery, decodeJob(delivery.bytes))
        settled.catch((error: unknown) => log('%O', error)).finally(() => claims.release(token))
        return true
      }
    }
    return false
  }

  async withdrawAll(graceMs: number): Promise<void> {
    await Promise.all([...this.#consumers.keys()].map((service) => this.withdraw(service, graceMs)))
  }

  /** The queue is closed or broken: aborts all jobs and gives up the claims to them. */
  end(why: string): void {
    for (const consumer of this.#consumers.values()) {
      this.#close(consumer)
      for (const call of consumer.running) call.abort(why)
    }
    this.#parts.claims.clear()
  }

  /** Begins no more jobs. Returns the deliveries that waited for a slot. */
  #close(consumer: Consumer): Delivery[] {
    consumer.isClosed = true
    const waiting = [...consumer.waiting]
    consumer.waiting.clear()
    for (const [, leave] of waiting) leave()
    // a pause may keep the engine from ending the consumer
    this.#parts.store.endPauses()
    return waiting.map(([delivery]) => delivery)
  }

  // ---- one delivery: synchronous where possible, as each promise costs time at thousands of jobs a second

  async #take(consumer: Consumer, delivery: Delivery): Promise<void> {
    try {
      if (delivery.isDoubtful) {
        await this.#takeDoubtful(consumer, delivery)
      } else {
        const settled = this.#admit(consumer, delivery)
        if (settled !== undefined) await settled
      }
    } catch (error) {
      log('%s %s: %O', delivery.service, delivery.token, error)
      void this.#parts.settlement.release(delivery)
    }
  }

  async #takeDoubtful(consumer: Consumer, delivery: Delivery): Promise<void> {
    const { claims, settlement } = this.#parts
    try {
      const claim = await claims.claim(delivery, () => consumer.isClosed)
      if (claim === 'free') await this.#admit(consumer, delivery)
      else if (claim === 'closed') await settlement.notBegun(delivery)
    } finally {
      claims.unclaim(delivery)
    }
  }

  /** Runs the job once a slot is free. Returns a promise when the job is settled without running. */
  #admit(consumer: Consumer, delivery: Delivery): Promise<void> | undefined {
    const { settlement } = this.#parts
    const job = decodeJob(delivery.bytes)
    if (job === undefined) return settlement.unreadable(delivery)
    if (this.#isExpired(job)) return settlement.expired(delivery, job)
    if (delivery.attempt > job.attempts) return settlement.workersLost(delivery, job)
    if (job.after !== undefined) return this.#admitAfter(consumer, delivery, job, job.after)
    return this.#enter(consumer, delivery, job)
  }

  /** Runs the job if those that it waits for are done. */
  async #admitAfter(
    consumer: Consumer, delivery: Delivery, job: JobRecord, tokens: readonly string[],
  ): Promise<void> {
    const { claims, store: { engine }, settlement } = this.#parts
    claims.hold(delivery.token)
    try {
      for (const token of tokens) {
        const outcome = await engine.outcome(token)
        // an unknown job was done, and its outcome is forgotten
        if (outcome === undefined && (await engine.control?.has(token)) !== false) {
          return await settlement.early(delivery, job)
        }
        const isFailed = outcome !== undefined && decodeOutcome(outcome)?.isDone !== true
        if (isFailed) return await settlement.predecessorFailed(delivery, token)
      }
    } finally {
      claims.release(delivery.token)
    }
    await this.#enter(consumer, delivery, job)
  }

  #enter(consumer: Consumer, delivery: Delivery, job: JobRecord): Promise<void> | undefined {
    const { claims, limits, settlement } = this.#parts
    if (consumer.isClosed || consumer.isPaused) return settlement.notBegun(delivery)
    claims.hold(delivery.token)
    const { name } = consumer.service
    if (!limits.has(name)) {
      this.#begin(consumer, delivery, job, false)
      return undefined
    }
    // it waits without a slot, as the limit is not for direct calls
    const left = new AbortController()
    consumer.waiting.set(delivery, () => left.abort())
    void limits.permit(name, left.signal).then(() => {
      if (!left.signal.aborted) this.#begin(consumer, delivery, job, true)
    })
    return undefined
  }

  /** Runs the job in the next free slot. `isPermitted`: the limit of its name allows it to begin now. */
  #begin(consumer: Consumer, delivery: Delivery, job: JobRecord, isPermitted: boolean): void {
    let [hasBegun, isNow] = [false, true]
    const leave = this.#parts.runner.enterJob(consumer.service, () => {
      hasBegun = true
      consumer.waiting.delete(delivery)
      const call = new JobCall(delivery, job)
      call.isPermitted = isPermitted && isNow
      consumer.running.add(call)
      call.settled = this.#run(consumer, call)
    })
    isNow = false
    if (!hasBegun) consumer.waiting.set(delivery, leave)
  }

  async #run(consumer: Consumer, call: JobCall): Promise<void> {
    const { claims, runner, settlement } = this.#parts
    const { service, token } = call.delivery
    try {
      const settle = await this.#perform(consumer.service, call)
      call.isFinished = true
      if (!call.isAborted) await settle()
    } catch (error) {
      log('%s %s: %O', service, token, error)
      if (!call.isAborted && !isEngineFailure(error)) await settlement.unstorable(call, error)
    } finally {
      call.isFinished = true
      claims.release(token)
      consumer.running.delete(call)
      runner.leaveJob(consumer.service)
      if (consumer.running.size === 0) consumer.onIdle()
    }
  }

  /** Runs the handler. Resolves to the step that settles the job, which is skipped if the job was aborted. */
  async #perform(service: Service, call: JobCall): Promise<() => Promise<void>> {
    const { store, settlement, limits } = this.#parts
    const { delivery, job } = call
    if (!call.isPermitted && limits.has(service.name)) {
      call.isWaiting = true
      await limits.permit(service.name, call.signal)
      if (call.isAborted) return async () => undefined
      if (call.isCancelled) return () => settlement.cancelled(delivery, job)
      call.isWaiting = false
    }
    // it may have waited for a slot
    if (this.#isExpired(job)) return () => settlement.expired(delivery, job)
    let value: unknown
    try {
      const blob = job.input.blob === undefined ? undefined : await store.persist(() => store.blob(job.input))
      if (call.isAborted) return async () => undefined
      const input = readInput(job.input, blob)
      if (input === undefined) return () => settlement.unreadable(delivery)
      value = await (job.timeoutMs === undefined
        ? this.#handle(service, input.value, call)
        : this.#handleWithin(job.timeoutMs, service, input.value, call))
      if (call.isCancelled) return () => settlement.cancelled(delivery, job)
    } catch (thrown) {
      call.isFinished = true
      if (call.isCancelled) return () => settlement.cancelled(delivery, job)
      return () => settlement.threw(service.name, delivery, job, thrown)
    }
    call.isFinished = call.hasSucceeded = true
    const stored = store.put(value === undefined ? call.lastChunk : value, true)
    const result = stored instanceof Promise ? await stored : stored
    return () => settlement.succeeded(delivery, job, result)
  }

  /** Runs the handler, and ends the attempt if it takes too long. */
  #handleWithin(timeoutMs: number, service: Service, input: unknown, call: JobCall): Promise<unknown> {
    const { clock } = this.#parts.port
    call.dueAt = clock.now() + timeoutMs
    call.deadline = clock.wall() + timeoutMs
    return new Promise((resolve, reject) => {
      const cancelTimer = afterLong(clock, timeoutMs, () => {
        const why = new CallError('ERR_TIMEOUT', `the attempt took longer than ${timeoutMs} ms`)
        call.end(why)
        reject(why)
      })
      void this.#handle(service, input, call).then(resolve, reject).finally(cancelTimer)
    })
  }

  /** Runs the handler with its trace and metrics. */
  async #handle({ name, handler, stats }: Service, input: unknown, call: JobCall): Promise<unknown> {
    const { port, runner } = this.#parts
    const trace = ServeTrace.of(port.name, name, call.from, 'enqueue', call.attempt, call.job.trace)
    const handle = (): unknown => runHandler(call, () => handler(input as never, call))
    const beganAt = port.clock.now()
    const ended = (code: ErrorCode | undefined, thrown: unknown): void => {
      const tookMs = port.clock.now() - beganAt
      stats.finished(tookMs, code !== undefined)
      runner.outcomes?.add(name, code, tookMs)
      trace?.ended(thrown)
    }
    try {
      let value = trace === undefined ? handle() : trace.run(handle)
      if (isThenable(value)) value = await value
      const iterator = iteratorOf(value)
      if (iterator !== undefined) {
        const emit = (): Promise<unknown> => runHandler(call, () => emitAll(call, iterator))
        value = await (trace === undefined ? emit() : trace.resume(emit))
      }
      ended(undefined, undefined)
      return value
    } catch (thrown) {
      const refusal = refusalOf(thrown)
      ended(refusal === undefined ? 'ERR_HANDLER' : refusalCode(refusal), thrown ?? 'nothing')
      throw thrown
    }
  }

  #isExpired({ expiresAt }: { readonly expiresAt: number }): boolean {
    return expiresAt <= this.#parts.port.clock.wall()
  }
}

/** The engine's side of a consumer, even if it could not begin. */
function settledConsumer({ engineConsumer }: Consumer): Promise<EngineConsumer> {
  return engineConsumer.catch(() => noConsumer)
}

/**
 * Aborts the running handlers of a consumer. Returns their deliveries, except those whose outcome is being stored.
 *
 * @param areSpared whether only jobs are aborted whose handlers have not begun
 */
function abortAll({ service, running }: Consumer, areSpared: boolean): Delivery[] {
  const unfinished = [...running].filter(({ isFinished, isWaiting }) => !isFinished && (isWaiting || !areSpared))
  for (const call of unfinished) call.abort(`${service.name} was withdrawn`)
  return unfinished.map(({ delivery }) => delivery)
}

/** Undefined when the input cannot be decoded, as a later release encoded it. */
function readInput(input: StoredValue, blob: Uint8Array | undefined): { readonly value: unknown } | undefined {
  try {
    return { value: decodeStoredValue(input, blob) }
  } catch {
    return undefined
  }
}
