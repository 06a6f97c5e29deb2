import type { Queue } from '../work/index.js'
import type { IntermediateHandler } from './mapper/job.js'

/** An agent, as a mapper sees it. */
export interface Candidate {
  /** The name of its peer. */
  readonly identity: string
  /** Its last status; see {@link AgentOptions.status_proc}. */
  readonly status: unknown
  /** The routes that it serves: `/foo/bar`. */
  readonly services: readonly string[]
  /** Its tags. */
  readonly tags: readonly string[]
  /** Unix time of its last sign of life, in ms. */
  readonly timestamp: number
  /** Number of pending requests from this mapper. */
  readonly outstanding: number
}

/** The names of the built-in selectors. */
export type SelectorName = 'least_loaded' | 'all' | 'random' | 'rr'

/** Chooses any number of agents from those that serve a route. Returns them, or their identities. */
export type Selector = (
  candidates: readonly Candidate[],
  type: string,
) => Candidate | string | readonly (Candidate | string)[] | null | undefined

/** The required tags. An empty list requires none. */
export interface TagsWanted {
  /** At least one of these. */
  readonly any?: readonly string[]
  /** All of these. */
  readonly all?: readonly string[]
}

/** Options of {@link Mapper.push}. */
export interface PushOptions {
  /**
   * How agents are chosen. `least_loaded`, the default, prefers the lowest status, and among equals the fewest pending
   * requests. Others are `all`, `random`, `rr` (round robin, by route), or a function.
   */
  selector?: SelectorName | Selector | undefined
  /** Identity of the only agent that may serve the request. */
  target?: string | undefined
  /** Only agents with one of these tags can be chosen; or see {@link TagsWanted}. */
  tags?: readonly string[] | TagsWanted | undefined
  /** Whether to wait for an agent if there is none, instead of failing. Default: the option of the mapper. */
  offline_failsafe?: boolean | undefined
  /** The same as `offline_failsafe`. */
  offlineFailsafe?: boolean | undefined
  /**
   * Whether to send the request through the queue, so that it survives a crash of the mapper or the agent. Any agent
   * that serves the route and uses the queue can take it. Requires a queue. Default: the option of the mapper.
   */
  persistent?: boolean | undefined
  /**
   * Milliseconds until agents without an answer are reported as missing; 0 or Infinity for no limit. The time includes
   * the wait for an agent. Default 30,000, or the option of the mapper. That default does not apply to pushes.
   */
  timeout?: number | undefined
}

/** Options of {@link Mapper.request}. */
export interface RequestOptions extends PushOptions {
  /** Receives intermediate results: a function for all, or functions by key, with `*` for all other keys. */
  intermediate_handler?: IntermediateHandler | Readonly<Record<string, IntermediateHandler>> | undefined
  /** The same as `intermediate_handler`. */
  intermediateHandler?: IntermediateHandler | Readonly<Record<string, IntermediateHandler>> | undefined
}

/** How to choose agents: a selector, or options. */
export type How<O extends PushOptions> = SelectorName | Selector | O

/** A request as an action receives it. */
export interface Deliverable {
  /** The route: `/foo/bar`. */
  readonly type: string
  /** The payload given to {@link Mapper.request}. */
  readonly payload: unknown
  /** Name of the requesting peer. */
  readonly from: string
  /** The token that {@link Mapper.request} returned. */
  readonly token: string
  /** Deadline in unix time, ms, or undefined. */
  readonly deadline: number | undefined
  /** Aborts when the result is no longer needed. */
  readonly signal: AbortSignal
}

/** Handles an exception in an action; `this` is the actor. */
export type ExceptionHandler = (method: string, deliverable: Deliverable, error: unknown) => unknown

/** Returns whether a request is allowed. An exception denies it. */
export type Authorize = (deliverable: Deliverable) => boolean | Promise<boolean>

/** Options of an {@link Agent}. */
export interface AgentOptions {
  /** Interval of pings, which publish the status, in seconds; above 0, up to 86,400. Default 15. */
  ping_time?: number | undefined
  /** The same as `ping_time`. */
  pingTime?: number | undefined
  /**
   * Returns the status for each ping, or a promise of it: a number, a date, a string, or an array of those. Default:
   * the machine's load average, as the mean over 1, 5 and 15 minutes (0 in a simulation).
   */
  status_proc?: (() => unknown) | undefined
  /** The same as `status_proc`. */
  statusProc?: (() => unknown) | undefined
  /** Tags by which mappers can choose the agent. */
  tags?: readonly string[] | undefined
  /** Most concurrent requests; 1 to 1,000,000, default 256. Another 1,024 may wait at the agent. */
  prefetch?: number | undefined
  /** The folder for received files, and the base of relative paths of files to send. */
  file_root?: string | undefined
  /** The same as `file_root`. */
  fileRoot?: string | undefined
  /** The queue from `openQueue` to take requests from. Not needed if a dispatcher of the peer has one. */
  queue?: Queue | undefined
  /** Largest file to send or receive, in bytes; 0 to 1 GiB, default 64 MiB. */
  max_file_bytes?: number | undefined
  /** The same as `max_file_bytes`. */
  maxFileBytes?: number | undefined
}

/** Options of `stop`. */
export interface StopOptions {
  /** Milliseconds after which running requests are abandoned. */
  grace?: number | undefined
}
