import type { Random } from '../../common/pure/random.js'
import type { Clock } from '../../common/time/clock.js'
import { CallError } from '../errors.js'
import type { Endpoint, ServiceRegistry } from './service-registry.js'
import { choose, matchesTags, type Policy, type TagFilter } from './selection.js'
import type { Selector, WorkerInfo } from '../types.js'
import type { TelepathineError } from '../../common/errors.js'
import { mayEject, withoutEjected } from './health.js'

/** How the endpoint of a call is chosen. */
export interface Routing {
  readonly policy: Policy | { readonly key: string } | Selector
  readonly target: string | undefined
  readonly tags: TagFilter | undefined
  /** Number of workers whose load is probed first; 0 for none. */
  readonly probe: number
}

/** A call, as far as the choice of its endpoint goes. */
export interface RoutedCall {
  readonly spec: { readonly service: string; readonly routing: Routing }
  /** Peers of earlier attempts. */
  readonly tried: ReadonlySet<string> | undefined
  /** Set when the user's selector throws. */
  selectorError: TelepathineError | undefined
}

/** Services whose round-robin turns are remembered. */
const maxRoundRobinServices = 1_024

/** Chooses endpoints for calls, and avoids those that keep failing. */
export class EndpointChooser {
  readonly #registry: ServiceRegistry
  readonly #random: Random
  readonly #clock: Clock
  /** Round-robin turns by service. */
  readonly #roundRobinCounters = new Map<string, number>()
  /** When the last ejection ends. */
  #ejectedUntil = -Infinity

  constructor(registry: ServiceRegistry, random: Random, clock: Clock) {
    this.#registry = registry
    this.#random = random
    this.#clock = clock
  }

  /** All endpoints that a call may go to, ejected ones included. */
  candidates(service: string, { target, tags }: Routing): readonly Endpoint[] {
    let endpoints = this.#registry.endpoints(service)
    if (target !== undefined) endpoints = endpoints.filter(({ peer }) => peer === target)
    if (tags !== undefined) endpoints = endpoints.filter((endpoint) => matchesTags(endpoint.tags, tags))
    return endpoints
  }

  /** The endpoint for the next attempt of a call; undefined when none is left. */
  choose(call: RoutedCall): Endpoint | undefined {
    const {
      spec: { service, routing },
      tried,
    } = call
    const { policy } = routing
    let endpoints = this.candidates(service, routing)
    if (tried !== undefined) endpoints = endpoints.filter(({ peer }) => !tried.has(peer))
    // only the membership moves a key
    if (endpoints.length > 1 && typeof policy !== 'object') endpoints = this.healthy(endpoints)
    if (typeof policy === 'function') return runSelector(call, policy, endpoints)
    return choose(policy, endpoints, this.#random, () => this.#nextRoundRobinIndex(service))
  }

  /** Whether more than one endpoint could serve a call. */
  hasChoice({ spec: { service, routing } }: RoutedCall): boolean {
    return this.candidates(service, routing).length > 1
  }

  /** The endpoints that are not ejected. */
  healthy(endpoints: readonly Endpoint[]): readonly Endpoint[] {
    if (this.#ejectedUntil === -Infinity) return endpoints
    const now = this.#clock.now()
    if (now < this.#ejectedUntil) return withoutEjected(endpoints, now)
    this.#ejectedUntil = -Infinity
    return endpoints
  }

  /** A call failed at an endpoint. Ejects it after several failures in a row. */
  failed(service: string, endpoint: Endpoint): void {
    if (!endpoint.health.failed()) return
    const now = this.#clock.now()
    if (!mayEject(this.#registry.endpoints(service), now)) return
    this.#ejectedUntil = Math.max(this.#ejectedUntil, endpoint.health.eject(now))
  }

  #nextRoundRobinIndex(service: string): number {
    const index = this.#roundRobinCounters.get(service) ?? 0
    if (this.#roundRobinCounters.size >= maxRoundRobinServices) this.#roundRobinCounters.clear()
    this.#roundRobinCounters.set(service, index + 1)
    return index
  }
}

/** The endpoint that the user's function selects. When it throws, the call keeps the error. */
function runSelector(call: RoutedCall, selector: Selector, endpoints: readonly Endpoint[]): Endpoint | undefined {
  try {
    const selected: unknown = selector(endpoints.map(workerInfo))
    for (const each of Array.isArray(selected) ? selected : [selected]) {
      const name = typeof each === 'object' && each !== null ? (each as Partial<WorkerInfo>).peer : each
      const endpoint = endpoints.find(({ peer }) => peer === name)
      if (endpoint !== undefined) return endpoint
    }
  } catch (cause) {
    call.selectorError = new CallError('ERR_OPTION', `the select function threw ${String(cause)}`, { cause })
  }
  return undefined
}

/** An endpoint as users see it. */
export function workerInfo({ peer, status, offer }: Endpoint): WorkerInfo {
  return { peer, load: status, tags: offer.tags, version: offer.version }
}
