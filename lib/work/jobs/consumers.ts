import { afterLong } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { isThenable } from '../../common/arguments.js'
import { type ErrorCode, TelepathineError } from '../../common/errors.js'
import type { PeerPort } from '../../peer/port.js'
import { hasAttemptsLeft } from '../../queue/attempts.js'
import { need } from '../../queue/capabilities.js'
import type { Delivery, EngineConsumer } from '../../queue/engine.js'
import type { JobClaims } from './claims.js'
import { settledWithin } from '../../common/async/wait.js'
import { CallError, refusalCode } from '../errors.js'
import { emitAll, iteratorOf, refusalOf, runHandler } from '../server/handler.js'
import { decodeJob, decodeStoredValue, type JobRecord, type StoredValue } from './job.js'
import { cancelledError, JobCall } from './job-call.js'
import { isEngineFailure, type JobStore } from './job-store.js'
import type { HandlerRunner } from '../server/runner.js'
import type { Service } from '../server/service.js'
import type { Settlement } from './settlement.js'
import { ServeTrace } from '../tracing.js'
import { isInvalidInput } from '../server/validation.js'

const log = createDebug('telepathine:work')

/** When a consumer ends, the engine has this long to store outcomes and to take back the rest. */
const settleMs = 5_000
/** A job is parked after it has waited for a slot for at most this long. Most jobs get one much sooner. */
const parkMs = 50

export interface ConsumerParts {
  readonly port: PeerPort
  readonly runner: HandlerRunner
  readonly store: JobStore
  readonly claims: JobClaims
  readonly settlement: Settlement
}

/** Consumes the jobs of one service. */
interface Consumer {
  readonly service: Service
  /** The engine's side of the consumer. */
  readonly engineConsumer: Promise<EngineConsumer>
  readonly running: Set<JobCall>
  /** Deliveries that wait for a slot or for the engine, with functions that give up the wait. */
  readonly waiting: Map<Delivery, () => void>
  /** Deliveries that are parked, each with a promise that resolves when the engine has stored that. */
  readonly parked: WeakMap<Delivery, Promise<void>>
  cancelParking: (() => void) | undefined
  isClosed: boolean
  /** Called when {@link running} becomes empty. */
  onIdle: () => void
}

/** Consumes jobs from the queue for the services of a peer, and runs their handlers. */
export class Consumers {
  readonly #parts: ConsumerParts
  readonly #consumers = new Map<Service, Consumer>()
  /** Consumers that were withdrawn, and whose jobs have time to finish. */
  readonly #draining = new Set<Consumer>()

  constructor(parts: ConsumerParts) {
    this.#parts = parts
  }

  /** Starts to consume jobs for a service, as many at a time as its concurrency allows. */
  serve(service: Service): void {
    const { port, store } = this.#parts
    if (this.#consumers.has(service) || store.isEnded) return
    const {
      name,
      settings: { concurrency },
    } = service
    const take = async (): Promise<EngineConsumer> => {
      if (consumer.isClosed) throw new TelepathineError('ERR_STOPPED', `${name} was withdrawn`)
      await store.engine.join(port.name)
      return store.engine.consume(name, concurrency, (delivery) => this.#take(consumer, delivery))
    }
    const consumer: Consumer = {
      service,
      engineConsumer: Promise.resolve().then(() => store.persist(take)),
      running: new Set(),
      waiting: new Map(),
      parked: new WeakMap(),
      cancelParking: undefined,
      isClosed: false,
      onIdle: () => undefined,
    }
    this.#consumers.set(service, consumer)
    consumer.engineConsumer.catch((error: unknown) => log('%s: %O', name, error))
  }

  /**
   * Stops to consume jobs for a service. Running jobs have `graceMs` to finish; then they are aborted and given back.
   * Resolves at most five seconds later, even if the engine does not answer.
   */
  async withdraw(service: Service, graceMs: number): Promise<void> {
    const consumer = this.#consumers.get(service)
    if (consumer === undefined) return
    this.#consumers.delete(service)
    this.#draining.add(consumer)
    const {
      port: { clock },
      claims,
      settlement,
    } = this.#parts
    const graceEndsAt = clock.now() + graceMs
    const waiting = this.#close(consumer)
    // without grace abort at once, before calls that the handlers make fail and count against the jobs
    const aborted = abortAll(consumer, graceMs > 0)
    // the engine puts back what it still delivers
    await settledWithin(clock, settleMs, [consumer.engineConsumer.then((ended) => ended.stop())])
    const released = waiting.map((delivery) =>
      settlement.release(delivery).finally(() => claims.release(delivery.token)),
    )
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
    const settling = [...consumer.running].flatMap(({ isAborted, settled }) => (isAborted ? [] : (settled ?? [])))
    await settledWithin(clock, graceEndsAt + settleMs - clock.now(), [...released, ...returned, ...settling])
    this.#draining.delete(consumer)
  }

  /** The job that runs here, if it does. */
  running(token: string): JobCall | undefined {
    return this.runningCalls().find(({ delivery }) => delivery.token === token)
  }

  /** The jobs that run here. */
  runningCalls(): JobCall[] {
    const consumers = [...this.#consumers.values(), ...this.#draining]
    return consumers.flatMap(({ running }) => [...running].filter(({ isFinished }) => !isFinished))
  }

  /** The delivery of a job that runs here or waits for a slot. */
  held(token: string): Delivery | undefined {
    const waiting = [...this.#consumers.values()].flatMap((consumer) => [...consumer.waiting.keys()])
    return this.running(token)?.delivery ?? waiting.find((delivery) => delivery.token === token)
  }

  /** Ends a cancelled job, if it runs here or waits for a slot. It keeps its slot until its handler has ended. */
  cancel({ id, token }: Pick<Delivery, 'id' | 'token'>): void {
    const isIt = (delivery: Delivery): boolean => delivery.id === id && delivery.token === token
    const call = this.runningCalls().find(({ delivery }) => isIt(delivery))
    if (call !== undefined) {
      call.isCancelled = true
      return call.end(cancelledError())
    }
    const { claims, settlement } = this.#parts
    for (const { waiting } of this.#consumers.values()) {
      for (const [delivery, leave] of waiting) {
        if (!isIt(delivery)) continue
        waiting.delete(delivery)
        leave()
        const settled = settlement.cancelled(delivery, decodeJob(delivery.bytes))
        settled.catch((error: unknown) => log('%O', error)).finally(() => claims.release(token))
      }
    }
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
    consumer.cancelParking?.()
    const waiting = [...consumer.waiting]
    consumer.waiting.clear()
    for (const [, leave] of waiting) leave()
    // a pause may keep the engine from ending the consumer
    this.#parts.store.endPauses()
    return waiting.map(([delivery]) => delivery)
  }

  // ---- one delivery: synchronous where possible, as each promise costs time at thousands of jobs a second

  #take(consumer: Consumer, delivery: Delivery): void {
    try {
      const settled = delivery.isDoubtful ? this.#takeDoubtful(consumer, delivery) : this.#admit(consumer, delivery)
      settled?.catch((error: unknown) => this.#giveBack(delivery, error))
    } catch (error) {
      this.#giveBack(delivery, error)
    }
  }

  #giveBack(delivery: Delivery, error: unknown): void {
    log('%s %s: %O', delivery.service, delivery.token, error)
    void this.#parts.settlement.release(delivery)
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
    if (job === undefined) return this.#skip(delivery, () => settlement.unreadable(delivery))
    if (this.#isExpired(job)) return this.#skip(delivery, () => settlement.expired(delivery, job))
    if (!hasAttemptsLeft(delivery.attempt, false, job.attempts)) {
      return this.#skip(delivery, () => settlement.workersLost(delivery, job))
    }
    if (consumer.isClosed) return this.#skip(delivery, () => settlement.notBegun(delivery))
    this.#parts.claims.hold(delivery.token)
    if (job.after !== undefined) return this.#admitAfter(consumer, delivery, job, job.after)
    this.#enter(consumer, delivery, job)
    return undefined
  }

  /** Settles a job that is not begun. Another job may use its start under a rate limit. */
  async #skip(delivery: Delivery, settle: () => Promise<void>): Promise<void> {
    const { control } = this.#parts.store.engine
    if (delivery.isPaced === true) await control?.refund(delivery).catch((error: unknown) => log('%O', error))
    await settle()
  }

  /** Runs the job if those that it waits for are done. */
  async #admitAfter(consumer: Consumer, delivery: Delivery, job: JobRecord, tokens: readonly string[]): Promise<void> {
    const { claims, store, settlement } = this.#parts
    const control = need(store.engine, 'control', 'after')
    this.#wait(consumer, delivery, () => undefined)
    const after = { tokens, expiresAt: job.expiresAt }
    const readiness = await store
      .persist(() => control.readiness(delivery, after))
      .catch((error: unknown) => {
        if (consumer.waiting.delete(delivery)) claims.release(delivery.token)
        throw error
      })
    // it was cancelled or given back meanwhile
    if (!consumer.waiting.delete(delivery)) return
    if (readiness === 'ready') return this.#enter(consumer, delivery, job)
    claims.release(delivery.token)
    if (readiness === 'waits') return
    await this.#skip(delivery, () => settlement.predecessorFailed(delivery, readiness.failed))
  }

  /** Runs the job in the next free slot. */
  #enter(consumer: Consumer, delivery: Delivery, job: JobRecord): void {
    let hasBegun = false
    // a paced job is due now: behind all direct calls, the rate would depend on their number
    const leave = this.#parts.runner.enterJob(consumer.service, delivery.isPaced === true, () => {
      hasBegun = true
      consumer.waiting.delete(delivery)
      const call = new JobCall(delivery, job)
      consumer.running.add(call)
      call.settled = this.#run(consumer, call)
    })
    if (!hasBegun) this.#wait(consumer, delivery, leave)
  }

  /** Keeps a job that cannot begin now, and parks it if that takes long. */
  #wait(consumer: Consumer, delivery: Delivery, leave: () => void): void {
    const { port, store } = this.#parts
    const { control } = store.engine
    consumer.waiting.set(delivery, leave)
    if (control === undefined) return
    consumer.cancelParking ??= port.clock.after(parkMs, () => {
      consumer.cancelParking = undefined
      for (const each of consumer.waiting.keys()) {
        if (consumer.parked.has(each)) continue
        consumer.parked.set(
          each,
          store.persist(() => control.park(each)).catch((error: unknown) => log('%O', error)),
        )
      }
    })
  }

  /** Resolves to whether a parked job may begin. Otherwise the engine has taken it back. */
  async #unpark(call: JobCall, parked: Promise<void>): Promise<boolean> {
    const { store } = this.#parts
    call.isWaiting = true
    await parked
    const mayBegin = await store.persist(() => need(store.engine, 'control', 'parking').begin(call.delivery))
    call.isWaiting = false
    return mayBegin
  }

  async #run(consumer: Consumer, call: JobCall): Promise<void> {
    const { claims, runner, settlement } = this.#parts
    const { service, token } = call.delivery
    try {
      const settle = await this.#perform(consumer, call)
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
  async #perform({ service, parked }: Consumer, call: JobCall): Promise<() => Promise<void>> {
    const { store, settlement } = this.#parts
    const { delivery, job } = call
    const parking = parked.get(delivery)
    if (parking !== undefined && !(await this.#unpark(call, parking))) return async () => undefined
    // it may have waited for a slot
    if (this.#isExpired(job)) return () => settlement.expired(delivery, job)
    let value: unknown
    try {
      const blob = job.input.blob === undefined ? undefined : await store.persist(() => store.blob(job.input))
      if (call.isAborted) return async () => undefined
      if (call.isCancelled) return () => settlement.cancelled(delivery, job)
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
    trace?.identified(call.delivery.token)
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
      const code = isInvalidInput(thrown) ? 'ERR_VALUE' : 'ERR_HANDLER'
      ended(refusal === undefined ? code : refusalCode(refusal), thrown ?? 'nothing')
      throw thrown
    }
  }

  #isExpired({ expiresAt }: { readonly expiresAt: number }): boolean {
    return expiresAt <= this.#parts.port.clock.wall()
  }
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
