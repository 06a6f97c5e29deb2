import { AsyncResource } from 'node:async_hooks'

/** Most intermediate results that a job keeps. */
const statesMax = 10_000

/**
 * Called once, when all agents have answered or are known not to answer. `results` are the return values by identity;
 * {@link Job.missing} lists the agents without an answer.
 */
export type Callback<T = unknown> = (results: Record<string, T>, job: Job<T>) => unknown

/** A {@link Callback} that receives null if no agent could serve the request. */
export type ActorCallback<T = unknown> = (results: Record<string, T> | null, job?: Job<T>) => unknown

/**
 * Receives each intermediate result. A function with one or two parameters gets `(state, job)`, others
 * `(key, agent, state, job)`.
 */
export type IntermediateHandler =
  | ((state: never, job: Job) => unknown)
  | ((key: string, agent: string, state: never, job: Job) => unknown)

/** An agent without an answer, and the reason: a code such as `ERR_TIMEOUT` or `ERR_PEER_LOST`. */
export interface MissingAgent {
  /** The agent's identity; empty if no agent was found. */
  readonly agent: string
  /** An error code. */
  readonly reason: string
}

/** What a {@link Job} needs from its mapper. */
export interface JobParts<T> {
  readonly token: string
  readonly type: string
  readonly callback: Callback<T> | undefined
  readonly handler: IntermediateHandler | Readonly<Record<string, IntermediateHandler>> | undefined
  /** Reports an exception in the callback or a handler. */
  readonly failed: (error: unknown) => void
  /** Called once, when the job is complete. */
  readonly completed: () => void
}

/** A request from its start until all agents have answered, or are known not to answer. */
export class Job<T = unknown> {
  /** The result of {@link Mapper.request}: 32 hexadecimal digits. */
  readonly token: string
  /** The route. */
  readonly type: string
  /** Identities of the agents whose answers are pending. */
  readonly targets: string[] = []
  /** Results by identity. After an exception in the action: `Dispatch Error: ` and its message. */
  readonly results: Record<string, T> = {}
  /** Exceptions in the action, by identity. */
  readonly errors: Record<string, Error> = {}
  /** Agents that did not answer, with the reason. */
  readonly missing: MissingAgent[] = []
  /**
   * Intermediate results by identity and key, in the order of their arrival. The first 10,000 are kept; handlers
   * receive all.
   */
  readonly intermediate_state: Record<string, Record<string, unknown[]>> = {}
  readonly #parts: JobParts<T>
  /** Callbacks run in the context of their request, also from the timers that all requests share. */
  readonly #context = new AsyncResource('telepathine:job')
  #intermediateResults = 0
  #isCompleted = false

  /** @internal */
  constructor(parts: JobParts<T>) {
    this.#parts = parts
    this.token = parts.token
    this.type = parts.type
  }

  /** Whether all agents have answered, or are known not to answer. */
  get completed(): boolean {
    return this.#isCompleted
  }

  /** The same as {@link Job.intermediate_state}. */
  get intermediateState(): Record<string, Record<string, unknown[]>> {
    return this.intermediate_state
  }

  /** @internal The request was sent to these agents. */
  addTargets(agents: readonly { readonly identity: string }[]): void {
    this.targets.push(...agents.map(({ identity }) => identity))
  }

  /** @internal The request was sent to another agent instead. */
  replaceTarget(agent: string, other: string): void {
    this.targets[this.targets.indexOf(agent)] = other
  }

  /** @internal The agent did not receive the request. */
  removeTarget(agent: string): void {
    this.targets.splice(this.targets.indexOf(agent), 1)
  }

  /** @internal */
  addIntermediate(agent: string, key: string, value: unknown): void {
    if (this.#intermediateResults++ < statesMax) listOf((this.intermediate_state[agent] ??= {}), key).push(value)
    const handler = this.#handlerOf(key)
    if (handler === undefined) return
    const args = handler.length === 1 || handler.length === 2 ? [value, this] : [key, agent, value, this]
    this.#call(handler, args)
  }

  /** @internal */
  addResult(agent: string, result: T): void {
    this.results[agent] = result
    this.#answered(agent)
  }

  /** @internal The action threw an exception. */
  addError(agent: string, error: Error): void {
    this.errors[agent] = error
    this.addResult(agent, `Dispatch Error: ${error.message}` as T)
  }

  /** @internal */
  addMissing(agent: string, reason: string): void {
    this.missing.push({ agent, reason })
    this.#answered(agent)
  }

  #answered(agent: string): void {
    const at = this.targets.indexOf(agent)
    if (at !== -1) this.targets.splice(at, 1)
    if (this.targets.length > 0 || this.#isCompleted) return
    this.#isCompleted = true
    this.#parts.completed()
    if (this.#parts.callback !== undefined) this.#call(this.#parts.callback, [this.results, this])
  }

  #handlerOf(key: string): IntermediateHandler | undefined {
    const { handler } = this.#parts
    if (typeof handler !== 'object') return handler
    return Object.hasOwn(handler, key) ? handler[key] : handler['*']
  }

  #call(run: (...values: never[]) => unknown, values: readonly unknown[]): void {
    try {
      Promise.resolve(this.#context.runInAsyncScope(() => run(...(values as never[])))).catch(this.#parts.failed)
    } catch (error) {
      this.#parts.failed(error)
    }
  }
}

/** Returns the list of a key. Keys come from other peers, and may be `__proto__` or `constructor`. */
function listOf(states: Record<string, unknown[]>, key: string): unknown[] {
  if (!Object.hasOwn(states, key)) {
    Object.defineProperty(states, key, { value: [], enumerable: true, writable: true, configurable: true })
  }
  return states[key] as unknown[]
}
