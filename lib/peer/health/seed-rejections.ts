import type { RejectionKind } from '../../common/pure/rejection-code.js'
import type { Clock } from '../../common/time/clock.js'
import type { GossipView } from '../../gossip/views.js'
import { ipFamily, parseAddress } from '../../net/address/address.js'

/**
 * Once a peer has run this long without being rejected, a rejection by a single seed no longer affects its readiness.
 * Until then, a stale DNS cache might be keeping the peer from reaching its real seeds.
 */
const rejectionFreePeriodMs = 30_000
/** A rejection expires if it doesn't recur within this time. Seeds are retried more often than this. */
const rejectionTtlMs = 30_000

const remedy = 'check the cluster, network and tls options, and the releases on both sides'
/**
 * The remedy mentions EMFILE because a process that has run out of file descriptors looks like one behind a firewall.
 */
export const blockedPortRemedy = 'open its port for TCP and UDP in both directions, or look for EMFILE in its log'
/** The remedy for each kind of seed rejection. Kinds that aren't listed are ignored. */
const remedies: Partial<Record<RejectionKind, string>> = {
  cluster: remedy,
  security: remedy,
  protocol: remedy,
  blocked: blockedPortRemedy,
}

type SeedStateView = Pick<
  GossipView,
  'deadMemberAt' | 'isComplete' | 'isFounder' | 'isJoined' | 'peers' | 'seedAddresses' | 'seedsListedAt'
>

/** A seed's rejection of this peer. */
export interface SeedRejection {
  /** The seed's address, or an address that its hostname resolves to. */
  readonly address: string
  /** The reason for the rejection, as far as this peer can tell. */
  readonly reason: string
  /** When the seed first rejected this peer, on the peer's clock. */
  readonly since: number
}

interface RejectionEntry {
  readonly rejection: SeedRejection
  readonly kind: RejectionKind
  readonly lastAt: number
  /** The name of the dead cluster member at this address, if there is one that failed rather than left gracefully. */
  readonly formerMember: string | undefined
}

/**
 * Tracks seeds that reject this peer because of its release, cluster name or key, or that are reachable only over UDP.
 * They prevent a new peer from becoming ready, so that a rolling upgrade halts instead of splitting the cluster.
 */
export class SeedRejections {
  readonly #view: SeedStateView
  readonly #clock: Pick<Clock, 'now'>
  /** Returns the seeds, excluding this peer's own address. */
  readonly #seeds: () => readonly string[]
  /** The latest rejection for each address. Bounded by the number of seeds. */
  readonly #rejections = new Map<string, RejectionEntry>()
  /**
   * The start of the current period without rejections: the peer's start time, or the time at which the latest
   * rejection expires.
   */
  #rejectionFreeSince = 0
  #hadRejectionFreePeriod = false
  /**
   * Whether this peer already belonged to a cluster (see `#isClusterMember`) when any seed rejected it. This is stored
   * because the other members can be forgotten later, which would make `#isClusterMember` false.
   */
  #wasClusterMember = false

  constructor(view: SeedStateView, clock: Pick<Clock, 'now'>, seeds: () => readonly string[]) {
    this.#view = view
    this.#clock = clock
    this.#seeds = seeds
  }

  /** Clears all rejections when the peer starts. */
  start(): void {
    this.#rejections.clear()
    this.#hadRejectionFreePeriod = this.#wasClusterMember = false
    this.#rejectionFreeSince = this.#clock.now()
  }

  /**
   * Records that either side rejected a connection to an address. Addresses that don't belong to a seed are ignored.
   */
  add(address: string, reason: string, kind: RejectionKind): void {
    if (remedies[kind] === undefined) return
    if (!this.#seeds().includes(address) && this.#view.seedAddresses?.includes(address) !== true) return
    const now = this.#clock.now()
    // Count only the time since the seeds' addresses were resolved. A lack of rejections during a DNS outage proves
    // nothing, because no seed was contacted.
    this.#hadRejectionFreePeriod ||=
      now - Math.max(this.#rejectionFreeSince, this.#view.seedsListedAt) >= rejectionFreePeriodMs
    this.#wasClusterMember ||= this.#isClusterMember
    this.#rejectionFreeSince = now + rejectionTtlMs
    const previous = this.#rejections.get(address)
    const since = previous?.rejection.since ?? now
    const formerMember = previous?.formerMember ?? this.#view.deadMemberAt(address)
    this.#rejections.set(address, { rejection: { address, reason, since }, kind, lastAt: now, formerMember })
  }

  /** The seeds that currently reject this peer. A host name and its address are listed as one seed. */
  get active(): readonly SeedRejection[] {
    return this.#distinctRejections().map(({ rejection }) => rejection)
  }

  /**
   * The reason why this peer isn't ready, or undefined if it is ready. A peer that already belongs to a cluster stays
   * ready if a newly started process rejects it.
   */
  get notReadyReason(): string | undefined {
    const distinct = this.#distinctRejections()
    const [first] = distinct
    if (first === undefined) return undefined
    // A peer that doesn't belong to a cluster yet might be misconfigured, so a single rejecting seed makes it not
    // ready. After `rejectionFreePeriodMs` without rejections, it takes two seeds that reject it during overlapping
    // periods, unless it is incomplete, in which case one is enough to keep it from founding a cluster.
    const isAccepted = this.#wasClusterMember || this.#isClusterMember
    const isEstablished = this.#view.isComplete && this.#hadRejectionFreePeriod
    if (isAccepted ? !this.#isRejectedByFormerPeers : isEstablished && !hasOverlap(distinct)) return undefined
    const { address, reason } = first.rejection
    const who = distinct.length === 1 ? `the seed ${address} rejects` : `${distinct.length} seeds reject`
    return `${who} this peer (${reason}); ${remedies[first.kind]}`
  }

  /** Whether this peer has synced with a running cluster, or has founded a cluster that another peer has joined. */
  get #isClusterMember(): boolean {
    return this.#view.isComplete && (!this.#view.isFounder || this.#view.peers('all').length > 0)
  }

  /**
   * Whether this peer has no live peers and is rejected by at least two former members of its cluster. This happens if
   * it missed a key rotation, for example.
   */
  get #isRejectedByFormerPeers(): boolean {
    // A member can reject this peer before it has been declared dead.
    const members = new Set(
      [...this.#rejections].flatMap(([address, entry]) => entry.formerMember ?? this.#view.deadMemberAt(address) ?? []),
    )
    return members.size > 1 && this.#view.peers('live').length === 0
  }

  /** Removes expired rejections, and returns one entry for each process that rejects this peer. */
  #distinctRejections(): RejectionEntry[] {
    for (const [address, { lastAt }] of this.#rejections) {
      if (lastAt < this.#clock.now() - rejectionTtlMs || this.#view.isJoined(address)) this.#rejections.delete(address)
    }
    if (this.#rejections.size === 0) return []
    const all = [...this.#rejections.values()]
    // For a hostname that has been resolved, `seedAddresses` contains its current IP addresses rather than the name.
    const addresses = new Set(this.#view.seedAddresses)
    const current = all.filter(({ rejection }) => addresses.has(rejection.address))
    return current.length === 0 ? all.slice(0, 1) : withoutAliases(current)
  }
}

/**
 * Removes entries that might be aliases for the same process. A process that rejects a connection doesn't identify
 * itself, and can appear under a hostname, an IPv4 address and an IPv6 address. For each port, only the most common of
 * these three forms is kept.
 */
function withoutAliases(entries: readonly RejectionEntry[]): RejectionEntry[] {
  const byForm = new Map<string, RejectionEntry[]>()
  const byPort = new Map<number, RejectionEntry[]>()
  for (const entry of entries) {
    const { host, port } = parseAddress(entry.rejection.address)
    const form = `${ipFamily(host)} ${port}`
    const group = byForm.get(form) ?? []
    group.push(entry)
    byForm.set(form, group)
    if (group.length > (byPort.get(port)?.length ?? 0)) byPort.set(port, group)
  }
  return [...byPort.values()].flat().sort((a, b) => a.rejection.since - b.rejection.since)
}

/**
 * Whether two seeds rejected this peer during overlapping periods. If not, they might be a single process that moved to
 * a new address.
 */
function hasOverlap(oldestFirst: readonly RejectionEntry[]): boolean {
  return oldestFirst.some(({ lastAt }, i) => lastAt >= (oldestFirst[i + 1]?.rejection.since ?? Infinity))
}
