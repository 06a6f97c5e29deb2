import type { Telepathine } from '../../../lib/telepathine.js'
import type { CallOptions, Dispatcher, WorkStats } from '../../../lib/work/index.js'
import { createValue, overwriteBuffers } from '../values.js'
import { CallHandlers, type Chunk, type CallInput } from './handlers.js'
import type { CallHost } from './host.js'
import type { CallCommand, CallLimits } from './plan.js'

/** While the cluster settles, handlers stay slow for this long. Then the overload ends. */
const overloadMs = 40_000
/** More than the workers of any run. */
const maxGatherResponses = 100
/** Larger buffers of a call are sent without a copy, and must stay as they are. */
const maxCopiedBytes = 48 << 10
const probe = { op: 'call', shape: 'number', size: 0, count: 1, takesMs: 0, fails: false, idempotent: false } as const

/** The part of a program that makes and serves calls. */
export class CallProgram {
  readonly #host: CallHost
  readonly #work: Dispatcher
  readonly #handlers: CallHandlers
  #openCalls = 0
  #activity = 0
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

  /** The cluster begins to settle. */
  disarm(): void {
    const settleCount = this.#settleCount
    this.#handlers.mayBlock = false
    this.#host.after(overloadMs, () => {
      if (settleCount === this.#settleCount) this.#handlers.maySleep = false
    })
  }

  /** A number that changes while calls go on. */
  activityCount(): number {
    if (this.#openCalls + this.#handlers.sleeping > 0) this.#activity++
    return this.#activity + this.#work.stats.served
  }

  /** The cluster has settled. */
  onSettled(): void {
    const handlers = this.#handlers
    const { pending, waiting, inflight, heldBytes } = this.#work.stats
    this.#settleCount++
    handlers.mayBlock = handlers.maySleep = true
    this.#reportDropped()
    const held = { pending, waiting, inflight, heldBytes, calls: this.#openCalls, sources: handlers.openSources }
    this.#host.report({ is: 'rested', held })
  }

  #reportDropped(): void {
    // earlier releases do not count them
    const { dropped = 0 } = this.#work.stats as Partial<WorkStats>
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
    // a call that waits for room encodes its input later
    if (command.size <= maxCopiedBytes && !waits) overwriteBuffers(value)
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
    // the worker learns of the end a moment later
    this.#activity++
  }

  /** Makes a call, and resolves to all values that it gave. */
  async #collectResults(command: CallCommand, input: CallInput, options: CallOptions): Promise<unknown[]> {
    const work = this.#work
    const { kind = 'request', source, chunks } = command
    const { target, timeout, signal } = options
    if (kind === 'request') return [await work.request(target === undefined ? 'echo' : 'probe', input, options)]
    if (kind === 'push') return work.push('echo', input, options).then(() => [])
    if (kind === 'gather') {
      const outcomes: { value?: unknown; error?: unknown }[] = []
      await this.#read(command, work.gather('echo', input, { ttl: timeout, signal }), outcomes)
      return outcomes.filter(({ error }) => error === undefined).map(({ value }) => value)
    }
    const values: Chunk[] = []
    let expected: number | undefined
    try {
      if (await this.#read(command, work.stream<Chunk>('echo', input, options), values)) expected = chunks
      return values
    } finally {
      if (source !== undefined)
        this.#host.report({ is: 'streamed', id: input[0], places: values.map(({ place }) => place), expected })
    }
  }

  /** Resolves to whether the reader stayed until the end. */
  async #read<T>({ readMs = 0, reads }: CallCommand, from: AsyncIterable<T>, into: T[]): Promise<boolean> {
    for await (const value of from) {
      if (into.push(value) === reads) return false
      if (readMs > 0) await new Promise<void>((resolve) => this.#host.after(readMs, resolve))
    }
    return true
  }
}
