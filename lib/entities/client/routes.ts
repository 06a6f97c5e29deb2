import { sleep } from '../../common/async/wait.js'
import type { ErrorCode } from '../../common/errors.js'
import { Deadlines, type Timed } from '../../common/time/deadlines.js'
import type { PeerPort } from '../../peer/port.js'
import type { Caller } from '../../work/client/caller.js'
import { CallError } from '../../work/errors.js'
import { currentHandler, outsideHandler } from '../../work/server/handler.js'
import { pauseMs } from '../pause.js'
import { type Placement, shardCount } from '../placement.js'
import { Ask, type Request, servicesOf } from '../wire.js'

/** A host that does not answer in this time is asked again, or the next proposed one. */
const locateMs = 2_000

/** The owner of a shard, as it has said itself. */
export interface Route {
  readonly peer: string
  readonly token: number
}

/** A call or a listener that needs an owner. */
export interface Traveller {
  /** Those that wait go on in this order. */
  readonly serial: number
  readonly dueAt: number
  readonly signal: AbortSignal | undefined
}

interface Waiter extends Timed {
  readonly serial: number
  found(route: Route): void
  fail(code: ErrorCode, why: string, cause?: unknown): void
}

/**
 * Finds the owners of shards, and remembers them. Calls wait here until their owner is known: one search serves them
 * all, and a call that fails meanwhile was certainly not begun.
 */
export class Routes {
  readonly #port: PeerPort
  readonly #caller: Caller
  readonly #type: string
  readonly #placement: Placement
  readonly #routes: (Route | undefined)[] = Array.from({ length: shardCount }, () => undefined)
  /** By shard, while its search goes on. */
  readonly #waiters = new Map<number, Set<Waiter>>()
  readonly #deadlines: Deadlines<Waiter>

  constructor(port: PeerPort, caller: Caller, type: string, placement: Placement) {
    this.#port = port
    this.#caller = caller
    this.#type = type
    this.#placement = placement
    this.#deadlines = new Deadlines(port.clock, (waiter) => {
      const why = placement.endpoints.length === 0 ? 'no live peer hosts' : 'no owner was reached for this entity of'
      waiter.fail('ERR_TIMEOUT', `the call timed out before it was begun: ${why} ${type}`)
    })
  }

  known(shard: number): Route | undefined {
    const route = this.#routes[shard]
    if (route === undefined || this.#placement.isHost(route.peer)) return route
    this.forget(shard, route)
    return undefined
  }

  forget(shard: number, route: Route): void {
    if (this.#routes[shard] === route) this.#routes[shard] = undefined
  }

  /** @throws CallError by rejection `ERR_TIMEOUT`, `ERR_ABORTED`, `ERR_STOPPED` */
  find(shard: number, { serial, dueAt, signal }: Traveller): Promise<Route> {
    return new Promise((resolve, reject) => {
      const isFirst = !this.#waiters.has(shard)
      const waiters = this.#waiters.get(shard) ?? new Set()
      const parent = currentHandler()
      const nested = { abort: (reason: unknown) => waiter.fail('ERR_ABORTED', 'the call was aborted', reason) }
      const onAbort = (): void => nested.abort(signal?.reason)
      const leave = (): void => {
        waiters.delete(waiter)
        this.#deadlines.remove(waiter)
        signal?.removeEventListener('abort', onAbort)
        parent?.nestedCalls?.delete(nested)
      }
      const waiter: Waiter = {
        serial,
        dueAt,
        previousTimed: undefined,
        nextTimed: undefined,
        found: (route) => {
          leave()
          resolve(route)
        },
        fail: (code, why, cause) => {
          leave()
          reject(new CallError(code, why, { cause }))
        },
      }
      if (signal?.aborted === true) return onAbort()
      waiters.add(waiter)
      this.#deadlines.add(waiter)
      signal?.addEventListener('abort', onAbort)
      if (parent !== undefined) (parent.nestedCalls ??= new Set()).add(nested)
      this.#waiters.set(shard, waiters)
      if (isFirst) void outsideHandler(() => this.#search(shard, waiters))
    })
  }

  /** Fails all that wait with `ERR_STOPPED`. */
  stop(why: string): void {
    for (const waiters of this.#waiters.values()) for (const waiter of waiters) waiter.fail('ERR_STOPPED', why)
    this.#waiters.clear()
    this.#routes.fill(undefined)
    this.#deadlines.stop()
  }

  async #search(shard: number, waiters: Set<Waiter>): Promise<void> {
    const { clock } = this.#port
    for (const beganAt = clock.now(); waiters.size > 0; await sleep(clock, pauseMs(clock.now() - beganAt))) {
      const proposed = this.#placement.proposed(shard)
      let answer = await this.#ask(proposed, shard)
      // while views differ, the owner may not be the proposed host
      if (typeof answer === 'string' && answer !== proposed) answer = await this.#ask(answer, shard)
      if (typeof answer !== 'object' || waiters.size === 0) continue
      this.#routes[shard] = answer
      for (const waiter of [...waiters].sort((a, b) => a.serial - b.serial)) waiter.found(answer)
      break
    }
    if (this.#waiters.get(shard) === waiters) this.#waiters.delete(shard)
  }

  /** Resolves to the route, or to another peer to ask. */
  async #ask(peer: string | undefined, shard: number): Promise<Route | string | undefined> {
    if (peer === undefined || !this.#placement.isHost(peer)) return undefined
    const request: Request = [Ask.locate, shard]
    const answer = await this.#caller
      .request<number | string | undefined>(servicesOf(this.#type).calls, request, { target: peer, timeout: locateMs })
      .catch(() => undefined)
    return typeof answer === 'number' ? { peer, token: answer } : answer
  }
}
