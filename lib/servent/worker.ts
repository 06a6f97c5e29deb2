import { refSystemTimers } from '../common/async/timers.js'
import { raceTimeout } from '../common/async/wait.js'
import { toError } from '../common/thrown.js'
import { describeValue, isThenable } from '../common/arguments.js'
import { checkOptionalFunction } from '../common/extra-arguments.js'
import { warnOnce } from '../common/warnings.js'
import type { Missing } from '../work/index.js'
import { Job, type NodeOutcome } from './job.js'
import { checkName } from './methods.js'
import { callSafely } from './safely.js'
import { localSnapshot } from './snapshot.js'

/** The error-first callback passed to a worker function. Call it once, with either an error or `null` and the data. */
export type WorkerCallback<T = unknown> = (error?: unknown, data?: T) => void

/** A function that handles a job. It receives the job's parameters and a callback, with `this` set to the worker. */
export type WorkerFunction<A extends readonly unknown[] = unknown[], T = unknown> = (
  this: Worker<A, T>,
  ...params: [...A, callback: WorkerCallback<T>]
) => unknown

/** Runs a worker on all nodes. When the job finishes, resolves to the nodes that didn't respond. */
export type RunOnAllNodes = (
  worker: Worker,
  params: readonly unknown[],
  ttlMs: number,
  onOutcome: (outcome: NodeOutcome) => void,
) => Promise<readonly Missing[]>

/** The dependencies that a servent provides to its workers. */
export interface WorkerDeps {
  runOnAllNodes: RunOnAllNodes
  /** Reports an exception thrown by user code. */
  onError(error: unknown): void
}

/**
 * A named function that jobs run on all nodes. Create one with {@link Servent.createWorker}, using the same name on
 * every participating servent.
 */
export class Worker<A extends readonly unknown[] = unknown[], T = unknown> {
  /** The worker's name, which is the same on all nodes. */
  readonly name: string
  readonly #workFunction: WorkerFunction<A, T> | undefined
  readonly #deps: WorkerDeps

  /** @internal */
  constructor(name: string, work: WorkerFunction<A, T> | undefined, deps: WorkerDeps) {
    checkName('name', name)
    this.name = name
    this.#workFunction = checkOptionalFunction('work', work)
    this.#deps = deps
  }

  /**
   * Creates and returns a job for this worker. The job is also passed to `prepare`, where you can add listeners and
   * call {@link Job.run}.
   */
  distribute(prepare?: (job: Job<A, T>) => unknown): Job<A, T> {
    const job = new Job<A, T>({
      runOnAllNodes: (params, ttlMs, onOutcome) =>
        this.#deps.runOnAllNodes(this as unknown as Worker, params, ttlMs, onOutcome),
      onError: (error) => this.#deps.onError(error),
    })
    checkOptionalFunction('prepare', prepare)?.(job)
    return job
  }

  /** Returns a string that includes the worker's name, such as `[Worker: random]`. */
  toString(): string {
    return `[Worker: ${this.name}]`
  }

  /**
   * @internal Runs the worker's function on this node. Resolves to its data wrapped in an array, which is empty if the
   * worker has no function, or rejects with its error. Only the first response is used.
   *
   * @param copy copies the data at the moment the function responds
   */
  async perform(params: readonly unknown[], copy: <V>(data: V) => V): Promise<[] | [data: T | undefined]> {
    const work = this.#workFunction
    if (work === undefined) return []
    return new Promise((resolve, reject) => {
      let hasResponded = false
      const callback: WorkerCallback<T> = (error, data) => {
        hasResponded = true
        if (error) reject(error)
        else resolve([copy(data)])
      }
      // Once the worker has responded, an exception can only be reported locally.
      const failed = (error: unknown): void => (hasResponded ? this.#deps.onError(error) : reject(error))
      const returned = (value: unknown, how: 'awaited' | 'direct'): void => {
        if (hasResponded) return
        if (shouldUseReturnValue(work, params.length, value, how === 'awaited')) callback(null, value as T)
        else if (how === 'awaited' && value !== undefined) this.#warnReturnValueIgnored()
      }
      callSafely(() => {
        const result: unknown = Reflect.apply(work, this, [...params, callback])
        return isThenable(result) ? result.then((value) => returned(value, 'awaited')) : returned(result, 'direct')
      }, failed)
    })
  }

  #warnReturnValueIgnored(): void {
    const worker = `the worker ${describeValue(this.name)}`
    const remedy = 'call it, or declare no more parameters than the job has'
    warnOnce(`result of ${worker}`, `${worker} returned a value, but its job is waiting for the callback: ${remedy}`)
  }
}

/**
 * Whether a worker function's return value should be used as its response. A function that uses the callback may return
 * something by accident, such as a timer, and respond later.
 *
 * @param count the number of parameters that the job has
 * @param isAwaited whether the value came from a returned promise
 */
function shouldUseReturnValue(
  work: (...params: never[]) => unknown,
  count: number,
  result: unknown,
  isAwaited: boolean,
): boolean {
  if (work.length > count) return false
  if (result === undefined) return isAwaited && hasFixedArity(work)
  return isAwaited || hasFixedArity(work)
}

/**
 * Whether a function's `length` is the true number of arguments that it uses. It may not be if the function has default
 * or rest parameters, or uses `arguments`.
 */
function hasFixedArity(work: (...params: never[]) => unknown): boolean {
  const source = Function.prototype.toString.call(work)
  const [head = ''] = source.split(/\)|=>/, 1)
  return !/=|\.\.\./.test(head) && !/\barguments\b|\[native code\]/.test(source)
}

/** Runs a job on this node only, for a servent that isn't listening. Follows the contract of {@link RunOnAllNodes}. */
export async function runLocally(
  worker: Worker,
  params: readonly unknown[],
  ttlMs: number,
  onOutcome: (outcome: NodeOutcome) => void,
): Promise<readonly Missing[]> {
  const copies = params.map(localSnapshot)
  // Run the function asynchronously, to match the behavior of a job that runs in the cluster.
  await Promise.resolve()
  const peer = 'this node'
  const outcome = worker.perform(copies, localSnapshot).then(
    (value): NodeOutcome => ({ peer, value }),
    (thrown: unknown): NodeOutcome => ({ peer, error: toError(thrown) }),
  )
  // Use a timer that keeps the process alive, because there is no socket to do that.
  const first = await raceTimeout(refSystemTimers, ttlMs, outcome)
  if (first === undefined) return [{ peer, reason: 'ERR_TIMEOUT' }]
  onOutcome(first)
  return []
}
