import { AsyncResource } from 'node:async_hooks'

/** Maximum number of intermediate results that a job stores. */
const maxIntermediateResults = 10_000

/**
 * A request callback. It is called once, when every agent has either responded or been reported as missing. `results`
 * contains the return values keyed by agent identity, and {@link Job.missing} lists the agents that didn't respond.
 */
export type Callback<T = unknown> = (results: Record<string, T>, job: Job<T>) => unknown

/** A {@link Callback} that receives `null` if no agent could serve the request. */
export type ActorCallback<T = unknown> = (results: Record<string, T> | null, job?: Job<T>) => unknown

/**
 * Called with each intermediate result. A function that declares one or two parameters receives `(state, job)`. Any
 * other function receives `(key, agent, state, job)`.
 */
export type IntermediateHandler =
  | ((state: never, job: Job) => unknown)
  | ((key: string, agent: string, state: never, job: Job) => unknown)

/** An agent that didn't respond, and the reason why. */
export interface MissingAgent {
  /** The agent's identity, or an empty string if no agent was found. */
  readonly agent: string
  /** An error code that explains why there was no response, such as `ERR_TIMEOUT` or `ERR_PEER_LOST`. */
  readonly reason: string
}

/** The dependencies that a mapper provides to a {@link Job}. */
export interface JobDeps<T> {
  readonly token: string
  readonly type: string
  readonly callback: Callback<T> | undefined
  readonly handler: IntermediateHandler | Readonly<Record<string, IntermediateHandler>> | undefined
  /** Reports an exception thrown by the callback or a handler. */
  readonly onError: (error: unknown) => void
  /** Called once, when the job is complete. */
  readonly onComplete: () => void
}

/** Tracks a request until every agent has either responded or been reported as missing. */
export class Job<T = unknown> {
  /** The request's token, as returned by {@link Mapper.request}. It consists of 32 hexadecimal digits. */
  readonly token: string
  /** The route that the request was sent to. */
  readonly type: string
  /** The identities of the agents whose responses are still pending. */
  readonly targets: string[] = []
  /** The results, keyed by agent identity. If an action threw, its result is `Dispatch Error: ` plus the message. */
  readonly results: Record<string, T> = {}
  /** The errors thrown by the action, keyed by agent identity. */
  readonly errors: Record<string, Error> = {}
  /** The agents that didn't respond, each with a reason. */
  readonly missing: MissingAgent[] = []
  /**
   * The intermediate results in order of arrival, grouped by agent identity and then by key. Only the first 10,000 are
   * kept here, but handlers receive all of them.
   */
  readonly intermediate_state: Record<string, Record<string, unknown[]>> = {}
  readonly #deps: JobDeps<T>
  /**
   * The request's async context. Callbacks run in it, even when they are triggered by a timer that all requests share.
   */
  readonly #asyncContext = new AsyncResource('telepathine:job')
  #intermediateCount = 0
  #isCompleted = false

  /** @internal */
  constructor(deps: JobDeps<T>) {
    this.#deps = deps
    this.token = deps.token
    this.type = deps.type
  }

  /** Whether every agent has either responded or been reported as missing. */
  get completed(): boolean {
    return this.#isCompleted
  }

  /** Alias for {@link Job.intermediate_state}. */
  get intermediateState(): Record<string, Record<string, unknown[]>> {
    return this.intermediate_state
  }

  /** @internal Records that the request was sent to these agents. */
  addTargets(agents: readonly { readonly identity: string }[]): void {
    this.targets.push(...agents.map(({ identity }) => identity))
  }

  /** @internal Records that the request was sent to `other` instead of `agent`. */
  replaceTarget(agent: string, other: string): void {
    this.targets[this.targets.indexOf(agent)] = other
  }

  /** @internal Records that an agent didn't receive the request. */
  removeTarget(agent: string): void {
    this.targets.splice(this.targets.indexOf(agent), 1)
  }

  /** @internal */
  addIntermediate(agent: string, key: string, value: unknown): void {
    if (this.#intermediateCount++ < maxIntermediateResults)
      getOrCreateList((this.intermediate_state[agent] ??= {}), key).push(value)
    const handler = this.#getHandler(key)
    if (handler === undefined) return
    const args = handler.length === 1 || handler.length === 2 ? [value, this] : [key, agent, value, this]
    this.#invokeCallback(handler, args)
  }

  /** @internal */
  addResult(agent: string, result: T): void {
    this.results[agent] = result
    this.#markTargetDone(agent)
  }

  /** @internal Records that the action threw an exception. */
  addError(agent: string, error: Error): void {
    this.errors[agent] = error
    this.addResult(agent, `Dispatch Error: ${error.message}` as T)
  }

  /** @internal */
  addMissing(agent: string, reason: string): void {
    this.missing.push({ agent, reason })
    this.#markTargetDone(agent)
  }

  #markTargetDone(agent: string): void {
    const at = this.targets.indexOf(agent)
    if (at !== -1) this.targets.splice(at, 1)
    if (this.targets.length > 0 || this.#isCompleted) return
    this.#isCompleted = true
    this.#deps.onComplete()
    if (this.#deps.callback !== undefined) this.#invokeCallback(this.#deps.callback, [this.results, this])
  }

  #getHandler(key: string): IntermediateHandler | undefined {
    const { handler } = this.#deps
    if (typeof handler !== 'object') return handler
    return Object.hasOwn(handler, key) ? handler[key] : handler['*']
  }

  #invokeCallback(run: (...values: never[]) => unknown, values: readonly unknown[]): void {
    try {
      Promise.resolve(this.#asyncContext.runInAsyncScope(() => run(...(values as never[])))).catch(this.#deps.onError)
    } catch (error) {
      this.#deps.onError(error)
    }
  }
}

/**
 * Returns the list for a key, creating it if necessary. Keys come from other peers, so they can be `__proto__` or
 * `constructor`.
 */
function getOrCreateList(states: Record<string, unknown[]>, key: string): unknown[] {
  if (!Object.hasOwn(states, key)) {
    Object.defineProperty(states, key, { value: [], enumerable: true, writable: true, configurable: true })
  }
  return states[key] as unknown[]
}
