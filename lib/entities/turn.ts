import { outsideRequest } from '../common/async/context.js'
import type { HandlerContext } from '../work/server/handler.js'
import type { Call } from '../work/types.js'
import type { EntityCall } from './types.js'

/** What a turn has done to its entity. It takes effect when the turn succeeds. */
export interface Changes {
  /** The turn's copy of the state, once it has asked for one. */
  copy: { value: unknown } | undefined
  /** The encoded initial state, once the turn has deleted the stored one. */
  initial: Uint8Array | undefined
  /** Undefined: as before. */
  isKept: boolean | undefined
  events: Uint8Array[] | undefined
  eventBytes: number
}

const noChain: readonly string[] = []

/** One run of a method or a hook, from its arrival. The calls that it makes are nested in it. */
export class Turn implements HandlerContext, Changes {
  readonly dueAt: number
  /** The ids of the turns that wait for this one. */
  readonly chain: readonly string[]
  isFinished = false
  nestedCalls: HandlerContext['nestedCalls']
  /** Set when the turn makes its first call to an entity. */
  id: string | undefined
  isAborted = false
  /** Ends the step that the turn waits for. */
  onAbort: (() => void) | undefined
  copy: Changes['copy']
  initial: Changes['initial']
  isKept: Changes['isKept']
  events: Changes['events']
  eventBytes = 0
  readonly #served: Call | undefined
  #controller: AbortController | undefined
  #reason: unknown

  /** @param served undefined for a hook */
  constructor(chain = noChain, dueAt = Infinity, served?: Call) {
    this.chain = chain
    this.dueAt = dueAt
    this.#served = served
  }

  /** False for a hook. */
  get isCall(): boolean {
    return this.#served !== undefined
  }

  get call(): EntityCall | undefined {
    if (this.#served === undefined) return undefined
    this.#controller ??= new AbortController()
    if (this.isAborted) this.#controller.abort(this.#reason)
    return { from: this.#served.from, deadline: this.#served.deadline, signal: this.#controller.signal }
  }

  /** Ends the turn, and moves its changes out: a timer that was set in its async context keeps the turn in memory. */
  finish(): Changes {
    const { copy, initial, isKept, events, eventBytes } = this
    this.isFinished = true
    this.copy = this.initial = this.events = undefined
    return { copy, initial, isKept, events, eventBytes }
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
