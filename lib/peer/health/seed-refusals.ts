import type { RejectionKind } from '../../common/pure/rejection-cause.js'
import type { Clock } from '../../common/time/clock.js'
import type { GossipView } from '../../gossip/views.js'

/** A refusal this soon after the start shows that this peer does not belong to the seed's cluster. */
const earlyMs = 5_000
/** Seeds are tried more often than this, so a refusal without repetition is over. */
const standsMs = 30_000

const remedy = 'check cluster, network or tls, and the releases on both sides'
/** Remedy for each kind of refusal. Other kinds do not count as refusals. */
const remedies: Partial<Record<RejectionKind, string>> = {
  cluster: remedy,
  security: remedy,
  protocol: remedy,
  blocked: 'open its port for TCP and UDP, both ways',
}

type SeedStates = Pick<GossipView, 'isJoined' | 'peers' | 'seedAddresses'>

/** A seed that refuses this peer. */
export interface SeedRefusal {
  /** The seed as the user wrote it. */
  readonly address: string
  /** The reason, as far as it shows at this end. */
  readonly reason: string
  /** Time of the first refusal, on the peer's clock. */
  readonly since: number
}

/**
 * Seeds that refuse this peer for its release, cluster name or key, or that only UDP can reach. If most of them refuse
 * it, the peer is not ready. A rolling upgrade stops then instead of splitting the cluster.
 */
export class SeedRefusals {
  readonly #view: SeedStates
  readonly #clock: Pick<Clock, 'now'>
  /** Seeds, without this peer's own address. */
  readonly #seeds: () => readonly string[]
  /** The latest refusal of each address. Bounded by the seeds. */
  readonly #refusals = new Map<string, { refusal: SeedRefusal; kind: RejectionKind; lastAt: number }>()
  #startedAt = 0

  constructor(view: SeedStates, clock: Pick<Clock, 'now'>, seeds: () => readonly string[]) {
    this.#view = view
    this.#clock = clock
    this.#seeds = seeds
  }

  /** Forgets all refusals at a new start. */
  start(): void {
    this.#refusals.clear()
    this.#startedAt = this.#clock.now()
  }

  /** Notes a refusal at either end of a connection to an address. Only seeds and their addresses count. */
  add(address: string, reason: string, kind: RejectionKind): void {
    if (remedies[kind] === undefined) return
    if (!this.#seeds().includes(address) && this.#view.seedAddresses?.includes(address) !== true) return
    const now = this.#clock.now()
    const since = this.#refusals.get(address)?.refusal.since ?? now
    this.#refusals.set(address, { refusal: { address, reason, since }, kind, lastAt: now })
  }

  /** The seeds that refuse this peer at present. */
  get standing(): readonly SeedRefusal[] {
    for (const [address, { lastAt }] of this.#refusals) {
      if (lastAt < this.#clock.now() - standsMs || this.#view.isJoined(address)) this.#refusals.delete(address)
    }
    return [...this.#refusals.values()].map(({ refusal }) => refusal)
  }

  /**
   * The reason why this peer is not ready; undefined if it is. Later refusals do not matter while other peers are
   * alive, because the seed's address may have passed to another cluster.
   */
  get obstacle(): string | undefined {
    const standing = this.standing
    const [first] = this.#refusals.values()
    if (first === undefined) return undefined
    const live = this.#view.peers('live').length
    const early = standing.filter(
      ({ address, since }) => since < this.#startedAt + earlyMs && this.#seeds().includes(address),
    )
    if (live > 0 && early.length < live) return undefined
    const { address, reason } = first.refusal
    const who = standing.length === 1 ? `the seed ${address} refuses` : `${standing.length} seeds refuse`
    return `${who} this peer (${reason}); ${remedies[first.kind]}`
  }
}
