import type { RejectionKind } from '../../common/pure/rejection-cause.js'
import type { Clock } from '../../common/time/clock.js'
import type { GossipView } from '../../gossip/views.js'
import { ipFamily, parseAddress } from '../../net/address/address.js'

/** A peer is established once it has run this long without a refusal. Until then, a DNS cache may hide its seeds. */
const establishedAfterMs = 30_000
/** Seeds are tried more often than this, so a refusal without repetition is over. */
const rejectionTtlMs = 30_000

const remedy = 'check the cluster, network and tls options, and the releases on both sides'
/** A process that has run out of file descriptors looks like one behind a firewall. */
export const blockedRemedy = 'open its port for TCP and UDP in both directions, or look for EMFILE in its log'
/** Remedy for each kind of refusal. Other kinds do not count as refusals. */
const remedies: Partial<Record<RejectionKind, string>> = {
  cluster: remedy,
  security: remedy,
  protocol: remedy,
  blocked: blockedRemedy,
}

type SeedStates = Pick<
  GossipView,
  'deadMemberAt' | 'isComplete' | 'isFounder' | 'isJoined' | 'peers' | 'seedAddresses' | 'seedsListedAt'
>

/** A seed that refuses this peer. */
export interface SeedRejection {
  /** The seed, or an address that it resolves to. */
  readonly address: string
  /** The reason, as far as it shows at this end. */
  readonly reason: string
  /** Time of the first refusal, on the peer's clock. */
  readonly since: number
}

interface Entry {
  readonly rejection: SeedRejection
  readonly kind: RejectionKind
  readonly lastAt: number
  /** The name of the member at this address, if it lost contact with this peer without leaving. */
  readonly formerMember: string | undefined
}

/**
 * Seeds that refuse this peer for its release, cluster name or key, or that only UDP can reach. They keep a new peer
 * from becoming ready, so that a rolling upgrade stops instead of splitting the cluster.
 */
export class SeedRejections {
  readonly #view: SeedStates
  readonly #clock: Pick<Clock, 'now'>
  /** Seeds, without this peer's own address. */
  readonly #seeds: () => readonly string[]
  /** The latest refusal of each address. Bounded by the seeds. */
  readonly #rejections = new Map<string, Entry>()
  /** The start, or the time at which the latest refusal expires. */
  #rejectionFreeSince = 0
  #isEstablished = false
  /** Whether `#isAccepted` held at any refusal. The other members may have been forgotten since. */
  #wasAccepted = false

  constructor(view: SeedStates, clock: Pick<Clock, 'now'>, seeds: () => readonly string[]) {
    this.#view = view
    this.#clock = clock
    this.#seeds = seeds
  }

  /** Forgets all refusals at a new start. */
  start(): void {
    this.#rejections.clear()
    this.#isEstablished = this.#wasAccepted = false
    this.#rejectionFreeSince = this.#clock.now()
  }

  /** Notes a refusal at either end of a connection to an address. Only seeds and their addresses count. */
  add(address: string, reason: string, kind: RejectionKind): void {
    if (remedies[kind] === undefined) return
    if (!this.#seeds().includes(address) && this.#view.seedAddresses?.includes(address) !== true) return
    const now = this.#clock.now()
    // No seed can reject a peer during a DNS outage, so that time proves nothing.
    this.#isEstablished ||= now - Math.max(this.#rejectionFreeSince, this.#view.seedsListedAt) >= establishedAfterMs
    this.#wasAccepted ||= this.#isAccepted
    this.#rejectionFreeSince = now + rejectionTtlMs
    const previous = this.#rejections.get(address)
    const since = previous?.rejection.since ?? now
    const formerMember = previous?.formerMember ?? this.#view.deadMemberAt(address)
    this.#rejections.set(address, { rejection: { address, reason, since }, kind, lastAt: now, formerMember })
  }

  /** The seeds that currently reject this peer. A host name and its address are listed as one seed. */
  get active(): readonly SeedRejection[] {
    return this.#distinct().map(({ rejection }) => rejection)
  }

  /** The reason why this peer is not ready; undefined if it is. A new process can't affect a member of a cluster. */
  get notReadyReason(): string | undefined {
    const distinct = this.#distinct()
    const [first] = distinct
    if (first === undefined) return undefined
    // A lone founder has less evidence than a member of a cluster, so two seeds are enough to outvote it.
    const isAccepted = this.#wasAccepted || this.#isAccepted
    if (isAccepted ? !this.#isExpelled : this.#isEstablished && !hasOverlap(distinct)) return undefined
    const { address, reason } = first.rejection
    const who = distinct.length === 1 ? `the seed ${address} rejects` : `${distinct.length} seeds reject`
    return `${who} this peer (${reason}); ${remedies[first.kind]}`
  }

  /** Whether this peer has copied a running cluster, or has founded one that another peer has been in. */
  get #isAccepted(): boolean {
    return this.#view.isComplete && (!this.#view.isFounder || this.#view.peers('all').length > 0)
  }

  /** Whether this peer is alone and two former members reject it, as after a key rotation that it missed. */
  get #isExpelled(): boolean {
    const members = new Set([...this.#rejections.values()].flatMap(({ formerMember }) => formerMember ?? []))
    return members.size > 1 && this.#view.peers('live').length === 0
  }

  /** Drops the expired refusals, and returns one for each process that rejects this peer. */
  #distinct(): Entry[] {
    for (const [address, { lastAt }] of this.#rejections) {
      if (lastAt < this.#clock.now() - rejectionTtlMs || this.#view.isJoined(address)) this.#rejections.delete(address)
    }
    if (this.#rejections.size === 0) return []
    const all = [...this.#rejections.values()]
    // `seedAddresses` has the current addresses of a resolved host name instead of the name itself.
    const addresses = new Set(this.#view.seedAddresses)
    const current = all.filter(({ rejection }) => addresses.has(rejection.address))
    return current.length === 0 ? all.slice(0, 1) : withoutAliases(current)
  }
}

/**
 * A rejecting process doesn't identify itself, and may be listed by host name, IPv4 address and IPv6 address. So for
 * each port, only the most common of these three forms counts.
 */
function withoutAliases(entries: readonly Entry[]): Entry[] {
  const byForm = new Map<string, Entry[]>()
  const byPort = new Map<number, Entry[]>()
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

/** Whether two seeds rejected the peer concurrently. Otherwise, one process may have moved to a new address. */
function hasOverlap(oldestFirst: readonly Entry[]): boolean {
  return oldestFirst.some(({ lastAt }, i) => lastAt >= (oldestFirst[i + 1]?.rejection.since ?? Infinity))
}
