import { offAbort, onAbort } from '../../common/async/abort.js'
import type { ErrorCode } from '../../common/errors.js'
import { Deadlines, type DeadlineItem } from '../../common/time/deadlines.js'
import type { PeerPort } from '../../peer/port.js'
import type { Caller } from '../../work/client/caller.js'
import { CallError } from '../../work/errors.js'
import { type HandlerContext, outsideHandler } from '../../work/server/handler.js'
import { getRetryDelayMs } from '../retry-delay.js'
import { type Placement, shardCount, shardOf } from '../placement.js'
import { RequestKind, type EntityRequest, getServiceNames } from '../wire.js'

/**
 * The timeout for a request that looks up a shard's owner. After a timeout, the lookup is retried on the shard's
 * currently assigned host.
 */
const locateTimeoutMs = 2_000

/**
 * Returns an entity key's index in the route cache, which has two entries per shard. Calls made from inside an entity
 * method (`isNested`) use the second one, because a closing shard can still accept such calls while it rejects others.
 */
export function getRouteIndex(key: string, isNested = false): number {
  return shardOf(key) + (isNested ? shardCount : 0)
}

/** The route to a shard: its confirmed owner, and that owner's fencing token. */
export interface Route {
  readonly peer: string
  readonly token: number
}

/** A request from a call or listener to find a shard's owner. */
export interface RouteRequest {
  /** The call's sequence number. Waiting calls resume in this order, so that none overtakes an earlier one. */
  readonly serial: number
  readonly dueAt: number
  readonly signal: AbortSignal | undefined
  /** The handler that made the call. If that handler is aborted, the call stops waiting for the owner. */
  readonly parent?: HandlerContext | undefined
  /** The delay before starting the lookup. It is ignored if a lookup is already in flight. */
  readonly delayMs: number
}

interface Waiter extends DeadlineItem {
  readonly serial: number
  found(route: Route): void
  fail(code: ErrorCode, why: string, cause?: unknown): void
}

/**
 * Looks up and caches the owners of shards. Calls wait here until their owner is known, and calls with the same route
 * index share one lookup. An attempt that fails while waiting has definitely not started.
 */
export class ShardRouter {
  /** Whether this peer is shutting down, in which case calls don't wait for a new host to appear. */
  isShuttingDown = false
  readonly #port: PeerPort
  readonly #caller: Caller
  readonly #type: string
  readonly #placement: Placement
  readonly #routes: (Route | undefined)[] = Array.from({ length: 2 * shardCount }, () => undefined)
  /** The calls that are waiting for each lookup in flight, by route index. */
  readonly #waiters = new Map<number, Set<Waiter>>()
  readonly #deadlines: Deadlines<Waiter>
  /** Callbacks that wake owner lookups that are sleeping between attempts. */
  readonly #wakeCallbacks = new Set<() => void>()

  constructor(port: PeerPort, caller: Caller, type: string, placement: Placement) {
    this.#port = port
    this.#caller = caller
    this.#type = type
    this.#placement = placement
    this.#deadlines = new Deadlines(port.clock, (waiter) => {
      waiter.fail('ERR_TIMEOUT', `the call timed out before it started: ${this.#explainMissingOwner()}`)
    })
  }

  getCached(routeIndex: number): Route | undefined {
    const route = this.#routes[routeIndex]
    if (route === undefined || this.#placement.isHost(route.peer)) return route
    this.invalidate(routeIndex, route)
    return undefined
  }

  invalidate(routeIndex: number, route: Route): void {
    if (this.#routes[routeIndex] === route) this.#routes[routeIndex] = undefined
  }

  /** @throws Rejects with a `CallError`: `ERR_TIMEOUT`, `ERR_ABORTED` or `ERR_STOPPED`. */
  find(routeIndex: number, { serial, dueAt, signal, delayMs, parent }: RouteRequest): Promise<Route> {
    return new Promise((resolve, reject) => {
      const isFirst = !this.#waiters.has(routeIndex)
      const waiters = this.#waiters.get(routeIndex) ?? new Set()
      const nested = { abort: (reason: unknown) => waiter.fail('ERR_ABORTED', 'the call was aborted', reason) }
      const aborted = (): void => nested.abort(signal?.reason)
      const leave = (): void => {
        waiters.delete(waiter)
        this.#deadlines.remove(waiter)
        offAbort(signal, aborted)
        parent?.nestedCalls?.delete(nested)
      }
      const waiter: Waiter = {
        serial,
        dueAt,
        previousInBucket: undefined,
        nextInBucket: undefined,
        found: (route) => {
          leave()
          resolve(route)
        },
        fail: (code, why, cause) => {
          leave()
          reject(new CallError(code, why, { cause }))
        },
      }
      if (signal?.aborted === true) return aborted()
      waiters.add(waiter)
      this.#deadlines.add(waiter)
      onAbort(signal, aborted)
      if (parent !== undefined) (parent.nestedCalls ??= new Set()).add(nested)
      this.#waiters.set(routeIndex, waiters)
      if (isFirst) void outsideHandler(() => this.#lookUpOwner(routeIndex, waiters, delayMs))
    })
  }

  /** Fails all waiting calls and listeners with `ERR_STOPPED`. */
  stop(why: string): void {
    for (const waiters of this.#waiters.values()) for (const waiter of waiters) waiter.fail('ERR_STOPPED', why)
    for (const end of this.#wakeCallbacks) end()
    this.#waiters.clear()
    this.#routes.fill(undefined)
    this.#deadlines.stop()
  }

  #explainMissingOwner(): string {
    if (this.#placement.hasHost) return `could not reach an owner for this entity of ${this.#type}`
    if (this.#placement.servers.length === 0) return `no live peer hosts ${this.#type}`
    return `the hosts of ${this.#type} cannot use their queue, are on standby, or are stopping`
  }

  async #lookUpOwner(routeIndex: number, waiters: Set<Waiter>, delayMs: number): Promise<void> {
    const { clock } = this.#port
    const startedAt = clock.now()
    if (delayMs > 0) await this.#sleep(delayMs)
    while (waiters.size > 0) {
      const proposed = this.#placement.getAssignedHost(routeIndex % shardCount)
      let response = await this.#requestRoute(proposed, routeIndex)
      // While peers have different views of the cluster, the actual owner might not be the assigned host.
      if (typeof response === 'string' && response !== proposed && waiters.size > 0)
        response = await this.#requestRoute(response, routeIndex)
      if (waiters.size === 0) break
      if (typeof response === 'object') {
        while (waiters.size > 0) {
          for (const waiter of [...waiters].sort((a, b) => a.serial - b.serial)) waiter.found(response)
          // The waiters resume in a microtask, so cache the route only afterward. Otherwise, a new call could overtake
          // them.
          await Promise.resolve()
        }
        this.#routes[routeIndex] = response
      } else if (proposed === undefined && this.isShuttingDown) {
        const why = `${this.#port.name} is stopping, and no other peer hosts ${this.#type}`
        for (const waiter of waiters) waiter.fail('ERR_STOPPED', why)
      } else {
        await this.#sleep(getRetryDelayMs(clock.now() - startedAt))
      }
    }
    if (this.#waiters.get(routeIndex) === waiters) this.#waiters.delete(routeIndex)
  }

  #sleep(ms: number): Promise<void> {
    return new Promise((resolve) => {
      const end = (): void => {
        cancel()
        this.#wakeCallbacks.delete(end)
        resolve()
      }
      const cancel = this.#port.clock.after(ms, end)
      this.#wakeCallbacks.add(end)
    })
  }

  /** Asks a peer for a shard's owner. Resolves to the route, to the name of another peer to ask, or to undefined. */
  async #requestRoute(peer: string | undefined, routeIndex: number): Promise<Route | string | undefined> {
    if (peer === undefined) return undefined
    const request: EntityRequest = [RequestKind.locate, routeIndex % shardCount, routeIndex >= shardCount]
    const response = await this.#caller
      .request<number | string | undefined>(getServiceNames(this.#type).calls, request, {
        target: peer,
        timeout: locateTimeoutMs,
      })
      .catch(() => undefined)
    return typeof response === 'number' ? { peer, token: response } : response
  }
}
