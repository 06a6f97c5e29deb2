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
 * One operation on an entity, from the moment it arrives. It is a method call, a hook, the opening of an entity that
 * has `keepOpen()` in effect, or a deletion with `Entities.delete`. Any calls that it makes inherit its deadline and
 * cancellation, and its changes take effect only if it succeeds.
 */
export class Invocation implements HandlerContext, CallTimes {
  readonly action: EntityFunction | 'keep' | 'delete'
  /** The IDs of the invocations that are waiting for this one, which are used to detect call cycles. */
  readonly chain: readonly string[]
  args: readonly unknown[] = emptyArray
  /** Size of the encoded arguments. */
  bytes = 0
  arrivedAt = 0
  socketWaitMs = 0
  startedAt = 0
  dueAt = Infinity
  /** Whether the invocation's method or hook has finished. */
  isFinished = false
  hasThrown = false
  hasChangedState = false
  isAborted = false
  nestedCalls: HandlerContext['nestedCalls']
  /** The ID used to detect call cycles. It is assigned when this invocation first calls an entity. */
  id: string | undefined
  /**
   * Starts the trace. It isn't called until the method starts, because a waiting invocation may still move to another
   * host.
   */
  startTrace: (() => ServeTrace | undefined) | undefined
  trace: ServeTrace | undefined
  /** Called when the invocation is aborted, to end whatever it is currently waiting for. */
  onAbort: (() => void) | undefined
  /** Called once the stored state has been read for this invocation. */
  onLoad: (() => void) | undefined
  /** The invocation's copy of the state, which is created on first access. */
  stateCopy: { value: unknown } | undefined
  /**
   * A separate copy of the state for code that ran during this invocation but outside its async context, such as a
   * timer.
   */
  outOfContextState: OutOfContextState | undefined
  /** The encoded initial state, which is set once the invocation has deleted the stored state. */
  initialStateBytes: Uint8Array | undefined
  /** Whether to keep the entity open after this invocation, or undefined to leave the setting unchanged. */
  isKept: boolean | undefined
  events: Uint8Array[] | undefined
  eventBytes = 0
  readonly #incomingCall: Call | undefined
  #controller: AbortController | undefined
  #abortReason: unknown

  /** @param served the incoming call, or undefined if no caller is waiting for this invocation */
  constructor(action: Invocation['action'], chain: readonly string[] = emptyArray, served?: Call) {
    this.action = action
    this.chain = chain
    this.#incomingCall = served
  }

  get isCall(): boolean {
    return this.#incomingCall !== undefined
  }

  get call(): EntityCall | undefined {
    if (this.#incomingCall === undefined) return undefined
    this.#controller ??= new AbortController()
    if (this.isAborted) this.#controller.abort(this.#abortReason)
    return { from: this.#incomingCall.from, deadline: this.#incomingCall.deadline, signal: this.#controller.signal }
  }

  /**
   * Ends the trace. `error` is undefined on success. If the invocation was aborted, the abort reason is recorded
   * instead, because nothing was stored.
   */
  endTrace(error: unknown): void {
    this.trace?.recordEnd(this.isAborted ? this.#abortReason : error)
    this.trace = this.startTrace = undefined
  }

  /**
   * Drops the invocation's arguments and changes, because a timer set in its async context would otherwise keep them in
   * memory.
   */
  clear(): void {
    this.args = emptyArray
    this.stateCopy = this.outOfContextState = this.initialStateBytes = this.events = undefined
  }

  abort(reason: unknown): void {
    if (this.isAborted || this.isFinished) return
    this.isAborted = true
    this.#abortReason = reason
    outsideRequest(() => this.#controller?.abort(reason))
    for (const call of this.nestedCalls ?? []) call.abort(reason)
    this.onAbort?.()
  }
}
