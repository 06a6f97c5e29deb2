import type { Gathered, GatherOptions, JobInfo } from '../types.js'
import type { PeerPort } from '../../peer/port.js'
import type { ServiceRegistry } from '../routing/service-registry.js'

/** The internal service by which peers ask each other whether they hold a job. */
export const jobLookupService = '\0holders'

/** How long peers have to answer a question about a job. */
const queryTimeoutMs = 2_000

/** Asks a worker for its first running jobs of a service behind a token. Release 1.1.0 gives no details. */
export interface RunningJobsQuery {
  readonly want: 'running'
  readonly service: string
  readonly after: string
  readonly limit: number
  readonly details?: boolean
}

/** A question to the peers that run jobs. Peers of 1.0.0 answer false. */
export type JobQuery =
  | { readonly want: 'progress'; readonly token: string }
  /** Releases up to 1.3.0 answer as for `progress`. */
  | { readonly want: 'status'; readonly token: string }
  /** `isStored`: whether the engine has the outcome already. */
  | { readonly want: 'cancel'; readonly token: string; readonly isStored?: boolean }
  | RunningJobsQuery

export interface JobQueryResponse {
  readonly isHeld: boolean
  readonly progress?: unknown
  readonly job?: JobInfo & { readonly name: string }
  readonly running?: readonly JobInfo[]
}

/** The calls of a dispatcher. */
interface GatherCaller {
  gather<T>(name: string, input: unknown, options: GatherOptions): Gathered<T>
}

/** Asks the peers with a queue about the jobs that they hold, by the calls of one dispatcher. */
export class RunningJobLookup {
  readonly #port: PeerPort
  readonly #registry: ServiceRegistry
  readonly #caller: GatherCaller

  constructor(port: PeerPort, registry: ServiceRegistry, caller: GatherCaller) {
    this.#port = port
    this.#registry = registry
    this.#caller = caller
  }

  /** Asks all peers, this one included. */
  async queryAll(query: JobQuery): Promise<readonly JobQueryResponse[]> {
    const gathered = this.#caller.gather<JobQueryResponse | false>(jobLookupService, query, {
      ttl: queryTimeoutMs,
      allowEmpty: true,
    })
    const { results } = await gathered.result()
    return [...results.values()].filter((response) => response !== false)
  }

  /** Resolves to the answer of the peer that holds the job. */
  async queryHolder(query: JobQuery): Promise<JobQueryResponse | undefined> {
    return (await this.queryAll(query)).find(({ isHeld }) => isHeld)
  }

  /**
   * Whether another live peer holds a job. A peer that does not answer may hold it. Resolves to undefined when no other
   * peer with the queue is known.
   */
  async isHeldElsewhere(token: string, withinMs: number): Promise<boolean | undefined> {
    const asked = this.#otherPeers()
    if (asked.length === 0) return undefined
    const options = { select: () => asked, ttl: withinMs, allowEmpty: true }
    const { results, missing } = await this.#caller.gather<boolean>(jobLookupService, token, options).result()
    if ([...results.values()].includes(true)) return true
    const alive = new Set(this.#otherPeers())
    return missing.some(({ peer }) => alive.has(peer))
  }

  #otherPeers(): string[] {
    const peers = this.#registry.endpoints(jobLookupService).map(({ peer }) => peer)
    return peers.filter((peer) => peer !== this.#port.name)
  }
}
