import { outsideRequest } from '../common/async/context.js'
import type { HandlerContext } from '../work/server/handler.js'
import type { CallTimes } from '../work/server/shedder.js'
import type { ServeTrace } from '../work/tracing.js'
import type { Call } from '../work/types.js'
import type { EntityFunction } from './definition.js'
import type { OutOfContextState } from './out-of-context-state.js'
import type { EntityCall } from './types.js'

const emptyArray: readonly never[] = []

/**
 * One use of an entity, from its arrival: a method or a hook, the opening of a kept entity, or an operator's deletion.
 * The calls that it makes are nested in it. Its changes take effect when it succeeds.
 */
export class Invocation implements HandlerContext, CallTimes {
  readonly action: EntityFunction | 'keep' | 'delete'
  /** The ids of the turns that wait for this one. */
  readonly chain: readonly string[]
  args: readonly unknown[] = emptyArray
  /** Size of the encoded arguments. */
  bytes = 0
  arrivedAt = 0
  unreadMs = 0
  startedAt = 0
  dueAt = Infinity
  /** Whether the turn's code has run and ended. */
  isFinished = false
  hasThrown = false
  isAborted = false
  nestedCalls: HandlerContext['nestedCalls']
  /** Set when the turn makes its first call to an entity. */
  id: string | undefined
  /** Called when the method begins, because a turn that waits may still move to another host. */
  startTrace: (() => ServeTrace | undefined) | undefined
  trace: ServeTrace | undefined
  /** Ends the step that the turn waits for. */
  onAbort: (() => void) | undefined
  /** Called when the stored state has been read for this turn. */
  onLoad: (() => void) | undefined
  /** The turn's copy of the state, made on first access. */
  copy: { value: unknown } | undefined
  /** The copy given to code that ran during the turn, but outside its async context. */
  outOfContextState: OutOfContextState | undefined
  /** The encoded initial state, set once the turn has deleted the stored state. */
  initial: Uint8Array | undefined
  /** Whether the entity is kept open after the turn; undefined leaves that unchanged. */
  isKept: boolean | undefined
  events: Uint8Array[] | undefined
  eventBytes = 0
  readonly #served: Call | undefined
  #controller: AbortController | undefined
  #reason: unknown

  /** @param served undefined if no caller waits for the turn */
  constructor(action: Invocation['action'], chain: readonly string[] = emptyArray, served?: Call) {
    this.action = action
    this.chain = chain
    this.#served = served
  }

  get isCall(): boolean {
    return this.#served !== undefined
  }

  get call(): EntityCall | undefined {
    if (this.#served === undefined) return undefined
    this.#controller ??= new AbortController()
    if (this.isAborted) this.#controller.abort(this.#reason)
    return { from: this.#served.from, deadline: this.#served.deadline, signal: this.#controller.signal }
  }

  /** `error` is undefined on success. The reason of an abort replaces it, as an aborted turn stores nothing. */
  endTrace(error: unknown): void {
    this.trace?.ended(this.isAborted ? this.#reason : error)
    this.trace = this.startTrace = undefined
  }

  /** Drops the turn's arguments and changes. A timer set in the turn's async context would keep them in memory. */
  clear(): void {
    this.args = emptyArray
    this.copy = this.outOfContextState = this.initial = this.events = undefined
  }

  abort(reason: unknown): void {
    if (this.isAborted || this.isFinished) return
    this.isAborted = true
    this.#reason = reason
    outsideRequest(() => this.#controller?.abort(reason))
    for (const call of this.nestedCalls ?? []) call.abort(reason)
    this.onAbort?.()
  }
}
