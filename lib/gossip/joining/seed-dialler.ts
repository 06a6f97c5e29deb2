import { dropOldest } from '../../common/pure/bounded.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import type { GossipConfig } from '../config.js'
import type { EffectQueue } from '../effect-queue.js'
import type { Send } from '../effects.js'
import type { Member } from '../membership/member.js'
import type { Mesh } from '../membership/mesh.js'
import type { Requests } from '../spread/requests.js'
import type { ListedSeeds } from './listed-seeds.js'
import type { Seeds } from './seeds.js'

interface Parts {
  readonly config: GossipConfig
  readonly mesh: Mesh
  readonly effects: EffectQueue
  readonly seeds: Seeds
  readonly listedSeeds: ListedSeeds
  readonly requests: Requests
  /** Whether the peer receives the logs of a cluster for the first time. */
  isCopying(): boolean
}

/**
 * Dials the seeds: it sends each a digest of all logs over a connection, which the host opens. `seeds.ts` and
 * `listed-seeds.ts` decide which addresses are due. If no connection succeeds, a datagram tests whether the seed runs.
 */
export class SeedDialler {
  readonly #parts: Parts
  /** Seeds that answered a probe since their last connection. A seed that is just starting may answer one probe. */
  readonly #probed = new Set<string>()
  /** Seeds whose latest dial has neither failed nor connected. */
  readonly #dialling = new Set<string>()

  constructor(parts: Parts) {
    this.#parts = parts
  }

  get nextWake(): number {
    const { mesh, seeds, listedSeeds } = this.#parts
    return Math.min(seeds.nextWake(mesh), listedSeeds.nextWake)
  }

  tick(now: number): void {
    const { config, mesh, seeds, listedSeeds, requests } = this.#parts
    const listed = listedSeeds.due(now, this.#parts.isCopying())
    for (const address of [...seeds.due(mesh, now), ...listed]) {
      // A dial of a silent host hangs for seconds. A peer that starts there would found a cluster meanwhile.
      if (this.#dialling.has(address) && config.udp) requests.sendFullDigest(address, 'knock', now)
      this.#dialling.add(address)
      dropOldest(this.#dialling, thresholds.exchangesMax)
      requests.dial(address, now)
    }
  }

  get hasSeeds(): boolean {
    return this.#parts.seeds.size > 0
  }

  /** The other addresses that the seeds stand for at present. */
  addresses(): string[] {
    const { mesh, seeds, listedSeeds } = this.#parts
    const given = seeds.addresses().filter((seed) => !listedSeeds.standsForList(seed))
    return [...given, ...listedSeeds.addresses()].filter((address) => address !== mesh.self.name)
  }

  /** Whether an address is a seed, or a seed lists it. */
  has(address: string): boolean {
    return this.#parts.seeds.has(address) || this.#parts.listedSeeds.has(address)
  }

  /** Whether an address is dialled from here, because it is a seed and no live member. */
  dials(address: string): boolean {
    return this.has(address) && !this.isJoined(address)
  }

  /** Records that `peer` answered at `address`. */
  answered(address: string, peer: Member): void {
    this.#dialling.delete(address)
    this.#parts.seeds.answered(address, peer.name)
    this.#parts.listedSeeds.answered(address, peer)
  }

  /** Whether the peer behind a seed, or behind an address that a seed stands for, is known and alive. */
  isJoined(address: string): boolean {
    const { mesh, seeds, listedSeeds } = this.#parts
    return seeds.isJoined(mesh, address) || listedSeeds.isJoined(address)
  }

  // ---- seeds that no connection reaches

  /** A connection to an address is open. */
  connected(address: string): void {
    this.#probed.delete(address)
    this.#dialling.delete(address)
  }

  /** A connection to an address could not be opened. If it is a missing seed, tests whether it answers datagrams. */
  failed(address: string, now: number): void {
    const { config, mesh, seeds, listedSeeds, requests } = this.#parts
    this.#dialling.delete(address)
    const seed = listedSeeds.blamedFor(address)
    if (seed === undefined || !config.udp) return
    const isMissed = seeds.has(seed) ? !seeds.isJoined(mesh, seed) : listedSeeds.isMissed(seed)
    if (isMissed) requests.sendFullDigest(address, 'probe', now)
  }

  /**
   * Returns whether a message answers a probe: the peer runs, but no connection reaches it. It cannot be joined,
   * because large messages would never arrive. The second answer reports it as blocked.
   */
  takeProbeAnswer(token: number, sender: Member | undefined, via: Send['via']): boolean {
    const { requests, listedSeeds, effects } = this.#parts
    const request = requests.get(token)
    if ((request?.purpose !== 'probe' && request?.purpose !== 'knock') || via === 'stream' || sender !== undefined)
      return false
    requests.close(token)
    const address = request.partner
    if (request.purpose === 'knock') return true
    if (this.#probed.has(address)) {
      effects.reject(listedSeeds.blamedFor(address) ?? address, 'answers datagrams, but TCP does not get through')
    }
    this.#probed.add(address)
    if (dropOldest(this.#probed, thresholds.exchangesMax)) crossings.exchangesMax++
    return true
  }
}
