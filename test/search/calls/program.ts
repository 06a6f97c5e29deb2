import type { Telepathine } from '../../../lib/telepathine.js'
import type { CallOptions, Dispatcher } from '../../../lib/work/index.js'
import { createValue, overwriteBuffers } from '../values.js'
import { CallHandlers, type Chunk, type CallInput } from './handlers.js'
import type { CallHost } from './host.js'
import type { CallCommand, CallLimits } from './plan.js'

/**
 * Handlers stay slow for this long after a `settle` step starts. They then stop sleeping, so that the backlog of calls
 * can clear.
 */
const overloadDurationMs = 40_000
/** An upper bound on the number of workers in any run. */
const maxGatherResponses = 100
const probe = { op: 'call', shape: 'number', size: 0, count: 1, takesMs: 0, fails: false, idempotent: false } as const

/** The part of the test program that makes and serves calls. */
export class CallProgram {
  readonly #host: CallHost
  readonly #work: Dispatcher
  readonly #handlers: CallHandlers
  #openCalls = 0
  #activityCount = 0
  #settleCount = 0
  #dropped = 0

  constructor(peer: Telepathine, { concurrency, queue, maxPending }: CallLimits, host: CallHost) {
    this.#host = host
    this.#handlers = new CallHandlers(host)
    this.#work = new host.release.Dispatcher(peer, { maxPending })
    this.#work.serve('echo', this.#handlers.echo, { concurrency, queue })
    this.#work.serve('probe', this.#handlers.echo)
    peer.on('stop', () => this.#reportDropped())
  }

  call(command: CallCommand): void {
    const { count, abortMs, key, waits } = command
    const controller = new AbortController()
    if (abortMs !== undefined) this.#host.after(abortMs, () => controller.abort())
    const options = {
      ...(abortMs !== undefined && { signal: controller.signal }),
      ...(key !== undefined && { select: { key } }),
      ...(waits === true && { wait: true }),
    }
    for (let i = 0; i < count; i++) void this.#call(command, options)
  }

  probe(targets: readonly string[], timeout: number): void {
    for (const target of targets) void this.#call({ ...probe, timeout }, { target })
  }

  stop(): Promise<void> {
    return this.#work.stop()
  }

  /**
   * Starts winding down the slow handlers when a `settle` step starts. They stop blocking the event loop immediately,
   * and stop sleeping after `overloadDurationMs`.
   */
  stopSlowHandlers(): void {
    const settleCount = this.#settleCount
    this.#handlers.mayBlock = false
    this.#host.after(overloadDurationMs, () => {
      if (settleCount === this.#settleCount) this.#handlers.maySleep = false
    })
  }

  /** Returns a number that keeps changing as long as calls are in flight. */
  activityCount(): number {
    if (this.#openCalls + this.#handlers.sleepingCount > 0) this.#activityCount++
    return this.#activityCount + this.#work.stats.served
  }

  /** Called once the cluster has converged. Reports the resources that are still held, and re-enables slow handlers. */
  onSettled(): void {
    const handlers = this.#handlers
    const { pending, waiting, inflight, heldBytes } = this.#work.stats
    this.#settleCount++
    handlers.mayBlock = handlers.maySleep = true
    this.#reportDropped()
    const held = { pending, waiting, inflight, heldBytes, calls: this.#openCalls, sources: handlers.openStreamCount }
    this.#host.report({ is: 'rested', held })
  }

  #reportDropped(): void {
    const { dropped } = this.#work.stats
    if (dropped > this.#dropped) this.#host.report({ is: 'dropped', count: dropped - this.#dropped })
    this.#dropped = dropped
  }

  async #call(command: CallCommand, options: CallOptions): Promise<void> {
    const { kind = 'request', timeout, abortMs, idempotent, key, waits = false, readMs = 0, chunks = 1 } = command
    const { report } = this.#host
    const id = this.#host.nextId()
    const value = createValue(id, command)
    const times = { timeoutMs: timeout, abortMs, pausesMs: readMs * (kind === 'gather' ? maxGatherResponses : chunks) }
    report({ is: 'called', id, kind, ...times, idempotent, key, waits, isProbe: options.target !== undefined })
    this.#openCalls++
    const outcome = this.#collectResults(command, [id, command, value], { ...options, timeout, idempotent })
    // Overwrite the input to check that the library copied it.
    overwriteBuffers(value)
    try {
      const results = await outcome
      const values =
        command.source === undefined
          ? results
          : results.flatMap((each) => (each === undefined ? [] : [(each as Chunk).value]))
      report({ is: 'answered', id, result: values.map(this.#host.keep).find((each) => each !== id) ?? id })
    } catch (error) {
      const { code, maybeExecuted = false } = error as { code?: unknown; maybeExecuted?: boolean }
      report({ is: 'failed', id, code: String(code), maybeExecuted })
    }
    this.#openCalls--
    // Treat the end of the call as activity, because the worker only learns a moment later that the call has ended.
    this.#activityCount++
  }

  /** Makes a call, and resolves to all the values that it produced. */
  async #collectResults(command: CallCommand, input: CallInput, options: CallOptions): Promise<unknown[]> {
    const work = this.#work
    const { kind = 'request', source, chunks } = command
    const { target, timeout, signal } = options
    if (kind === 'request') return [await work.request(target === undefined ? 'echo' : 'probe', input, options)]
    if (kind === 'push') return work.push('echo', input, options).then(() => [])
    if (kind === 'gather') {
      const outcomes: { value?: unknown; error?: unknown }[] = []
      await this.#readValues(command, work.gather('echo', input, { ttl: timeout, signal }), outcomes)
      return outcomes.filter(({ error }) => error === undefined).map(({ value }) => value)
    }
    const values: Chunk[] = []
    let expected: number | undefined
    try {
      if (await this.#readValues(command, work.stream<Chunk>('echo', input, options), values)) expected = chunks
      return values
    } finally {
      if (source !== undefined)
        this.#host.report({ is: 'streamed', id: input[0], places: values.map(({ place }) => place), expected })
    }
  }

  /** Reads values into `into`, and resolves to false if it stopped before the end. */
  async #readValues<T>({ readMs = 0, reads }: CallCommand, from: AsyncIterable<T>, into: T[]): Promise<boolean> {
    for await (const value of from) {
      if (into.push(value) === reads) return false
      if (readMs > 0) await new Promise<void>((resolve) => this.#host.after(readMs, resolve))
    }
    return true
  }
}
