import { every } from '../../common/async/timers.js'
import { deferred, sleep } from '../../common/async/wait.js'
import { hash32 } from '../../common/pure/hash.js'
import type { Clock } from '../../common/time/clock.js'
import type { Caller } from '../../work/client/caller.js'
import type { MessageRouter } from '../../work/wire/message-router.js'
import { pauseMs } from '../pause.js'
import { noQueue, type Placement, shardCount, shardOf } from '../placement.js'
import { Ask, type MovedState, type Request, servicesOf } from '../wire.js'
import { MemoryOwnership, type MemoryUse } from './memory-ownership.js'
import type { Store, StoreEvents } from './store.js'
import { Semaphore } from '../../common/async/semaphore.js'

const askMs = 5_000
/** How long hosts that start together have to discover each other. */
const settleMs = 100
/** A blocked event loop can't discover hosts, so it must also complete this many iterations, `turnMs` apart. */
const settleTurns = 4
const turnMs = 4
/** How long the last host waits for a successor, which may announce the type only after its `joined()`. */
const successorMs = 500
/** The states of a shard are sent in parts of about this size. */
const partBytesMax = 256 << 10
/** Most bytes of states in transit. It equals the largest window for pieces, so more would only wait. */
const sendingBytesMax = 1 << 20

export interface MemoryStoreDeps {
  readonly router: MessageRouter
  readonly clock: Clock
  readonly caller: Caller
  readonly type: string
  readonly placement: Placement
  readonly bytesMax: number
  readonly maxPayloadBytes: number
  readonly events: StoreEvents
}

/** The last transfer of a shard to this host. */
interface Arrival {
  /** The sender and its token. */
  readonly id: string
  /** The states that have arrived so far; undefined once the transfer is complete. */
  states: MovedState[] | undefined
}

/**
 * Owners and states without a queue. An owner sends the states of a shard to its successor.
 *
 * A host creates an empty shard only if all other hosts lack it, know the same peers and propose this host. They then
 * reject transfers of that shard, so no transfer can slip through between two responses.
 */
export class MemoryStore implements Store {
  readonly #deps: MemoryStoreDeps
  readonly #service: string
  readonly #use: MemoryUse
  /** The shards of this host, including those that are being sent. */
  readonly #shards = new Map<number, MemoryOwnership>()
  readonly #arrivals = new Map<number, Arrival>()
  /** Limits the bytes in flight to each peer. Too many concurrent transfers would all time out, on every retry. */
  readonly #sending = new Map<string, Semaphore>()
  readonly #settledAt: number
  readonly #turned = deferred()
  #turns = 0
  #token = 0
  #isEnded = false

  constructor(deps: MemoryStoreDeps) {
    this.#deps = deps
    this.#service = servicesOf(deps.type).calls
    this.#settledAt = deps.clock.now() + settleMs
    this.#use = { bytes: 0, bytesMax: deps.bytesMax }
  }

  start(): void {
    this.#deps.events.ready(noQueue, '')
    const cancel = every(this.#deps.clock, turnMs, () => {
      if (++this.#turns < settleTurns) return
      cancel()
      this.#turned.resolve()
    })
  }

  async claim(shard: number): Promise<string | undefined> {
    const { port, registry } = this.#deps.router
    // A peer that hasn't joined would assume that it is the only host.
    if (!port.hasJoined || this.#deps.clock.now() < this.#settledAt) return undefined
    if (this.#turns < settleTurns && port.peer.livePeers().length > 0) await this.#turned.promise
    const view = this.#view()
    const others = registry.endpoints(this.#service).filter(({ peer }) => peer !== port.name)
    const answers = await Promise.all(others.map(({ peer }) => this.#ask(peer, [Ask.isFree, shard, view])))
    const objector = others[answers.indexOf(false)]
    if (objector === undefined && !this.#shards.has(shard) && this.#isProposed(shard)) this.#begin(shard, [])
    return objector?.peer
  }

  async keptShards(): Promise<number[]> {
    const hasKept = ({ states }: MemoryOwnership): boolean => {
      for (const { isKept } of states.values()) if (isKept) return true
      return false
    }
    return [...this.#shards].filter(([, ownership]) => hasKept(ownership)).map(([shard]) => shard)
  }

  /** Lists the keys in this host's memory, in the order of `compareKeys`. */
  async keys(after: string, limit: number): Promise<string[]> {
    const first = after === '' ? 0 : shardOf(after)
    let keys: string[] = []
    for (let shard = first; shard < shardCount && keys.length < limit; shard++) {
      const own = [...(this.#shards.get(shard)?.states.keys() ?? [])]
      keys = keys.concat(own.filter((key) => shard > first || key > after).sort())
    }
    return keys.slice(0, limit)
  }

  async end(): Promise<void> {
    this.#isEnded = true
    this.#turned.resolve()
    let unsent = 0
    for (const ownership of this.#shards.values()) {
      if (ownership.isEnded) unsent += ownership.states.size
      ownership.isEnded = true
    }
    this.#shards.clear()
    if (unsent === 0) return
    const { router, type } = this.#deps
    const cause = `${router.port.name} stopped before handing off ${unsent} states of ${type}`
    const remedy = 'pass a higher grace or timeoutMS to stop(), or use a queue'
    router.port.reporter.report({ code: 'ERR_TIMEOUT', subject: type, cause, remedy, lost: 'states', count: unsent })
  }

  /** Answers {@link Ask.isFree}. */
  isFree(shard: number, asker: string, view: number): boolean {
    return !this.#shards.has(shard) && view === this.#view() && this.#deps.placement.proposed(shard) === asker
  }

  /** Handles {@link Ask.transfer}. The sender retries a transfer if the response was lost. */
  receive(shard: number, id: string, at: number, total: number, states: readonly MovedState[]): boolean {
    let arrival = this.#arrivals.get(shard)
    if (arrival?.id === id && arrival.states === undefined) return true
    const own = this.#shards.get(shard)
    if (!this.#isProposed(shard) || own?.isEnded === true) return false
    if (at === 0) this.#arrivals.set(shard, (arrival = { id, states: [] }))
    if (arrival?.id !== id || arrival.states?.length !== at) return false
    const all = arrival.states
    for (const state of states) all.push(state)
    if (all.length < total) return true
    arrival.states = undefined
    if (own === undefined) this.#begin(shard, all)
    else for (const key of adopt(own, all)) this.#deps.events.merged(shard, key)
    return true
  }

  /** A hash of the peers that may have shards. */
  #view(): number {
    return this.#deps.router.registry.endpoints(this.#service).reduce((hash, { peer }) => hash32(peer, hash), 0)
  }

  #isProposed(shard: number): boolean {
    return !this.#isEnded && this.#deps.placement.proposed(shard) === this.#deps.router.port.name
  }

  #begin(shard: number, states: readonly MovedState[]): void {
    this.#token = Math.max(this.#token + 1, Math.floor(this.#deps.clock.wall()))
    const ownership: MemoryOwnership = new MemoryOwnership(this.#token, this.#use, () => this.#send(shard, ownership))
    adopt(ownership, states)
    this.#shards.set(shard, ownership)
    this.#deps.events.acquired(shard, ownership)
  }

  /**
   * Sends a shard to the proposed host, whichever that is by now. Without any host, the states are lost. Hosts with a
   * queue take no states, so the shard waits here until they are gone or this host stops.
   */
  async #send(shard: number, ownership: MemoryOwnership): Promise<void> {
    const { placement, router, clock, type } = this.#deps
    ownership.isEnded = true
    const states = [...ownership.states].map(([key, each]): MovedState => [key, each.version, each.isKept, each.bytes])
    for (const beganAt = clock.now(); states.length > 0 && !this.#isEnded;) {
      const to = placement.proposed(shard)
      if (to === router.port.name) {
        ownership.clear()
        return this.#begin(shard, states)
      }
      if (placement.store === noQueue && to === undefined) {
        if (clock.now() - beganAt >= successorMs) {
          const cause = `${router.port.name} is dropping its states of ${type}, because no other peer hosts that type`
          const remedy = 'start the next host before the last one stops, or use a queue'
          const count = states.length
          router.port.reporter.report({ code: 'ERR_NO_WORKER', subject: type, cause, remedy, lost: 'states', count })
          break
        }
      } else if (placement.store === noQueue && to !== undefined) {
        if (await this.#transfer(to, shard, ownership.token, states)) break
      } else if (!placement.has(router.port.name)) {
        const cause = `${router.port.name} is dropping its states of ${type}, because they are not copied into a queue`
        const remedy = 'the hosts with a queue have their own states'
        const count = states.length
        router.port.reporter.report({ code: 'ERR_QUEUE', subject: type, cause, remedy, lost: 'states', count })
        break
      }
      await sleep(clock, pauseMs(clock.now() - beganAt))
    }
    ownership.clear()
    this.#shards.delete(shard)
  }

  #transfer(to: string, shard: number, token: number, states: readonly MovedState[]): Promise<boolean> {
    const bytesMax = Math.min(partBytesMax, this.#deps.maxPayloadBytes / 2)
    const sizes = states.map(([key, , , bytes]) => Buffer.byteLength(key) + bytes.length + 16)
    const parts: [at: number, end: number][] = []
    let largest = 0
    for (let at = 0, end = 1; at < states.length; at = end++) {
      let bytes = sizes[at]!
      for (; end < states.length && bytes + sizes[end]! <= bytesMax; end++) bytes += sizes[end]!
      parts.push([at, end])
      largest = Math.max(largest, bytes)
    }
    const limit = this.#sending.get(to) ?? new Semaphore({ weightMax: sendingBytesMax })
    this.#sending.set(to, limit)
    const sent = limit.run(async () => {
      if (this.#isEnded || this.#deps.placement.proposed(shard) !== to) return false
      for (const [at, end] of parts) {
        if (!(await this.#ask(to, [Ask.transfer, shard, token, at, states.length, states.slice(at, end)]))) return false
      }
      return true
    }, largest)
    return sent.finally(() => {
      if (this.#sending.get(to)?.isIdle === true) this.#sending.delete(to)
    })
  }

  #ask(target: string, request: Request): Promise<boolean> {
    return this.#deps.caller.request<boolean>(this.#service, request, { target, timeout: askMs }).catch(() => false)
  }
}

/** Adds state for keys that have none, and returns those keys. After a partition, the receiver's state wins. */
function adopt(ownership: MemoryOwnership, states: readonly MovedState[]): string[] {
  const missing = states.filter(([key]) => !ownership.states.has(key))
  for (const [key, version, isKept, bytes] of missing) {
    ownership.set(key, { version, isKept, bytes: new Uint8Array(bytes) })
  }
  return missing.map(([key]) => key)
}
