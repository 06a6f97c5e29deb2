import { EventEmitter } from 'node:events'
import { toError } from '../common/thrown.js'
import { TelepathineError } from '../common/errors.js'
import { tolerateDuration } from '../common/time/times.js'
import { CallError, type GatherOutcome, type Missing } from '../work/index.js'
import { warnUnheard } from '../common/warnings.js'
import { emitSafely } from './safely.js'
import { uid } from './uid.js'

/** The events of a {@link Job}. */
export interface JobEvents<T = unknown> {
  /** The job was run. */
  start: []
  /** A node returned data: once for each node. */
  data: [data: T]
  /**
   * A worker failed, or the parameters cannot be sent. The error has the worker's name, message, code and `data`, and
   * the `peer` where it ran. Without a listener it is printed as a process warning.
   */
  error: [error: Error]
  /** The job is over. Emitted exactly once. */
  end: []
}

/** The result at one node: its data in an array, which is empty if the node has no such worker. */
export type Outcome = GatherOutcome<readonly unknown[]>

/** What a job needs from its worker. */
export interface JobParts {
  ask(params: readonly unknown[], ttlMs: number, onOutcome: (outcome: Outcome) => void): Promise<readonly Missing[]>
  /** Reports an exception in a listener. */
  failed(error: unknown): void
}

/** A task that runs at all nodes, including this one. Created by {@link Worker.distribute}. */
export class Job<A extends readonly unknown[] = unknown[], T = unknown> extends EventEmitter<JobEvents<T>> {
  /** Unique: 24 hexadecimal digits in upper case. */
  readonly id: string = uid()
  readonly #parts: JobParts
  #ttlMs = Infinity
  #isRun = false
  #missing: readonly Missing[] = []

  /** @internal */
  constructor(parts: JobParts) {
    super()
    this.#parts = parts
  }

  /** The nodes that did not answer, each with an error code that says why. Complete at the event `end`. */
  get missing(): readonly Missing[] {
    return this.#missing
  }

  /**
   * Sets the time limit, in milliseconds from {@link Job.run}. At the limit the job ends with the data received so far.
   * With 0 or Infinity, the default, it ends when each node has answered or is known to be dead.
   *
   * @throws TelepathineError `ERR_OPTION` for an invalid duration, and after `run`
   */
  setTTL(ms: number): this {
    tolerateDuration('ms', ms)
    this.#checkNotRun('setTTL')
    this.#ttlMs = ms === 0 ? Infinity : ms
    return this
  }

  /**
   * Runs the job with these parameters at all nodes known now. Right after `listen` or `connect` it waits up to 2 s
   * for the servent to join them. Later changes to the parameters have no effect. All events except `start` are emitted
   * later, so listeners can still be added after this call.
   *
   * @throws TelepathineError `ERR_OPTION` on a second call
   */
  run(...params: A): this {
    this.#checkNotRun('run')
    this.#isRun = true
    this.#emit('start')
    void this.#run(params)
    return this
  }

  /** `[Job: 68E6…]` */
  override toString(): string {
    return `[Job: ${this.id}]`
  }

  async #run(params: readonly unknown[]): Promise<void> {
    try {
      this.#missing = await this.#parts.ask(params, this.#ttlMs, ({ error, value }) => {
        if (error !== undefined) this.#emitError(error)
        else if (value.length > 0) this.#emit('data', value[0])
      })
    } catch (error) {
      this.#emitError(toError(error))
    }
    this.#emit('end')
  }

  #emitError(error: Error): void {
    const isFromWorker = error instanceof CallError && error.code === 'ERR_HANDLER'
    const own = isFromWorker ? toError(error.cause) : error
    if (!this.#emit('error', own)) warnUnheard(own)
  }

  #emit(event: keyof JobEvents, ...values: readonly unknown[]): boolean {
    return emitSafely(this, event, values, (error) => this.#parts.failed(error))
  }

  #checkNotRun(what: string): void {
    if (this.#isRun) throw new TelepathineError('ERR_OPTION', `${what}: this job has run already; distribute another`)
  }
}
