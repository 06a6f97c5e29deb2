import type { Queue } from '../work/index.js'
import type { IntermediateHandler } from './mapper/job.js'

/** A mapper's view of an agent. */
export interface Candidate {
  /** The agent's identity, which is the name of its peer. */
  readonly identity: string
  /** The agent's most recent status. See {@link AgentOptions.status_proc}. */
  readonly status: unknown
  /** The routes that the agent serves, such as `/foo/bar`. */
  readonly services: readonly string[]
  /** The agent's tags. */
  readonly tags: readonly string[]
  /** When the agent was last seen, as Unix time in milliseconds. */
  readonly timestamp: number
  /** The number of pending requests from this mapper to the agent. */
  readonly outstanding: number
}

/** The name of a built-in selector. See {@link PushOptions.selector}. */
export type SelectorName = 'least_loaded' | 'all' | 'random' | 'rr'

/** A function that selects any number of the agents that serve a route, and returns them or their identities. */
export type Selector = (
  candidates: readonly Candidate[],
  type: string,
) => Candidate | string | readonly (Candidate | string)[] | null | undefined

/** The tags that an agent must have to be selected. An empty list matches every agent. */
export interface TagsWanted {
  /** The agent must have at least one of these tags. */
  readonly any?: readonly string[]
  /** The agent must have all of these tags. */
  readonly all?: readonly string[]
}

/** Options for {@link Mapper.push}. */
export interface PushOptions {
  /**
   * How to select agents: `least_loaded` (the default), `all`, `random`, `rr` (round-robin per route) or a custom
   * function. `least_loaded` prefers the agent with the lowest status, and breaks ties by fewest pending requests.
   * A function can't be combined with `target`.
   */
  selector?: SelectorName | Selector | undefined
  /** Restricts the request to the agent with this identity. */
  target?: string | undefined
  /** Restricts the request to agents with at least one of these tags. For more control, pass a {@link TagsWanted}. */
  tags?: readonly string[] | TagsWanted | undefined
  /** Whether to wait for an agent instead of failing when none is available. Default: the mapper's setting. */
  offline_failsafe?: boolean | undefined
  /** Alias for {@link PushOptions.offline_failsafe}. */
  offlineFailsafe?: boolean | undefined
  /**
   * Whether to send the request through the queue, so that it survives if the mapper or agent crashes. Any agent that
   * serves the route and uses the same queue can pick it up. Requires a queue, and can't be combined with `target`,
   * `tags`, `intermediate_handler`, the `all` selector or a selector function. Default: the mapper's setting.
   */
  persistent?: boolean | undefined
  /**
   * How long agents have to respond before they are reported as missing, in milliseconds. This includes any time spent
   * waiting for an agent. Use 0 or `Infinity` for no limit. Default: 30,000 (no limit for persistent requests), or the
   * mapper's `timeout` option if set. Pushes have no default timeout.
   */
  timeout?: number | undefined
}

/** Options for {@link Mapper.request}. */
export interface RequestOptions extends PushOptions {
  /** A handler for all intermediate results, or an object with one handler per key, where `*` is the fallback. */
  intermediate_handler?: IntermediateHandler | Readonly<Record<string, IntermediateHandler>> | undefined
  /** Alias for {@link RequestOptions.intermediate_handler}. */
  intermediateHandler?: IntermediateHandler | Readonly<Record<string, IntermediateHandler>> | undefined
}

/** Specifies how to select agents for a request: a selector name, a selector function or an options object. */
export type How<O extends PushOptions> = SelectorName | Selector | O

/** An incoming request, passed to an action as its second argument. */
export interface Deliverable {
  /** The request's route, such as `/foo/bar`. */
  readonly type: string
  /** The payload passed to {@link Mapper.request}. */
  readonly payload: unknown
  /** The name of the peer that sent the request. */
  readonly from: string
  /** The request's token, as returned by {@link Mapper.request}. */
  readonly token: string
  /** The request's deadline as Unix time in milliseconds, or `undefined` if it has none. */
  readonly deadline: number | undefined
  /** Aborts when the result is no longer needed. */
  readonly signal: AbortSignal
}

/** Handles an error thrown by an action. It is called with `this` set to the actor. */
export type ExceptionHandler = (method: string, deliverable: Deliverable, error: unknown) => unknown

/** A function that returns whether a request is allowed. If it throws, the request is denied. */
export type Authorize = (deliverable: Deliverable) => boolean | Promise<boolean>

/** Options for {@link Agent}. */
export interface AgentOptions {
  /**
   * The interval between pings, which publish the agent's status, in seconds. Must be greater than 0 and at most
   * 86,400. Default: 15.
   */
  ping_time?: number | undefined
  /** Alias for {@link AgentOptions.ping_time}. */
  pingTime?: number | undefined
  /**
   * A function that computes the agent's status for each ping. It can return a number, a date, a string or an array of
   * these, either directly or as a promise. Default: the mean of the machine's 1-, 5- and 15-minute load averages (0 in
   * a simulation).
   */
  status_proc?: (() => unknown) | undefined
  /** Alias for {@link AgentOptions.status_proc}. */
  statusProc?: (() => unknown) | undefined
  /** The tags that mappers can use to select this agent. */
  tags?: readonly string[] | undefined
  /** The maximum number of concurrent requests, from 1 to 1,000,000. The agent can queue 1,024 more. Default: 256. */
  prefetch?: number | undefined
  /** The directory for received files. Relative paths of outgoing files are also resolved against it. */
  file_root?: string | undefined
  /** Alias for {@link AgentOptions.file_root}. */
  fileRoot?: string | undefined
  /** The queue to consume, from `openQueue`. Not needed if one of the peer's dispatchers has a queue. */
  queue?: Queue | undefined
  /** The maximum size of a sent or received file in bytes, from 0 to 1 GiB. Default: 64 MiB. */
  max_file_bytes?: number | undefined
  /** Alias for {@link AgentOptions.max_file_bytes}. */
  maxFileBytes?: number | undefined
}

/** Options for {@link Agent.stop} and {@link Mapper.stop}. */
export interface StopOptions {
  /** How long running requests have to finish before they are abandoned, in milliseconds. */
  grace?: number | undefined
}
