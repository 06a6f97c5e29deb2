import { outsideRequest } from '../common/async/context.js'
import type { HandlerContext } from '../work/server/handler.js'
import type { CallTimes } from '../work/server/shedder.js'
import type { Call } from '../work/types.js'
import type { Act } from './definition.js'
import type { EntityCall } from './types.js'

const none: readonly never[] = []

/**
 * One use of an entity, from its arrival: a method or a hook, the opening of a kept entity, or an operator's deletion.
 * The calls that it makes are nested in it.
 */
export class Turn implements HandlerContext, CallTimes {
  readonly act: Act | 'keep' | 'delete'
  /** The ids of the turns that wait for this one. */
  readonly chain: readonly string[]
  args: readonly unknown[] = none
  /** Size of the encoded arguments. */
  bytes = 0
  arrivedAt = 0
  beganAt = 0
  dueAt = Infinity
  /** Whether its code has run and ended. */
  isFinished = false
  hasThrown = false
  isAborted = false
  nestedCalls: HandlerContext['nestedCalls']
  /** Set when the turn makes its first call to an entity. */
  id: string | undefined
  /** Ends the step that the turn waits for. */
  onAbort: (() => void) | undefined
  /** Called when the stored state has been read for it. */
  onLoad: (() => void) | undefined
  readonly #served: Call | undefined
  #controller: AbortController | undefined
  #reason: unknown

  /** @param served undefined if no caller waits for it */
  constructor(act: Turn['act'], chain: readonly string[] = none, served?: Call) {
    this.act = act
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

  /** Also drops the arguments, because a timer that was set in the turn's async context keeps the turn in memory. */
  finish(): void {
    this.isFinished = true
    this.args = none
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
