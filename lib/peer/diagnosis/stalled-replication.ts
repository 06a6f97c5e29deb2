import { type CheckDeps, ongoingProblemTtlMs, formatShortList } from './deps.js'

/**
 * How long a transfer must be stalled before it is reported. Anti-entropy and reconnecting can normally take a few
 * seconds.
 */
const reportAfterMs = 15_000

/** A transfer that this peer is waiting for: either missing log entries or the response to a request. */
interface PendingTransfer {
  /** How long there has been no progress while the other peer's heartbeats kept arriving. */
  stalledMs: number
  /** The sequence number of the other peer's latest heartbeat. `silentMs` is the time since it arrived. */
  lastHeartbeat: number
  silentMs: number
  /** Whether the delay is known to indicate a problem, rather than just a busy connection. */
  isAbnormal: boolean
}

/**
 * Detects peers whose heartbeats arrive while their data doesn't, as happens with blocked TCP or a wrong MTU. The check
 * is passive and sends nothing.
 *
 * Missing log entries that were requested over UDP are reported regardless of the connection's state. A request over
 * TCP might be queued behind a long upload, so its missing response is reported only if the connection has also failed.
 */
export class StalledReplicationCheck {
  readonly #deps: CheckDeps
  readonly #hasDescriptorShortage: (peer: string) => boolean
  readonly #transfers = new Map<string, PendingTransfer>()

  constructor(deps: CheckDeps, lacksDescriptors: (peer: string) => boolean) {
    this.#deps = deps
    this.#hasDescriptorShortage = lacksDescriptors
  }

  check(elapsedMs: number): void {
    const { view, transport } = this.#deps
    const awaited = view.awaited()
    if (awaited === undefined || transport.progressOf === undefined) {
      if (this.#transfers.size > 0) this.#transfers.clear()
      return
    }
    const isReceiving = (peer: string): boolean => transport.progressOf?.(peer) === 'receiving'
    const { leads, askedPeers } = awaited
    const moving = new Set(leads.filter((it) => isReceiving(it.partner) || isReceiving(it.owner)).map(({ id }) => id))
    const before = new Map(this.#transfers)
    const stuck = new Set<string>()
    const track = (key: string, peer: string, { isAbnormal }: { isAbnormal: boolean }): void => {
      const transfer = before.get(key) ?? { stalledMs: 0, lastHeartbeat: 0, silentMs: 0, isAbnormal }
      this.#transfers.set(key, transfer)
      transfer.isAbnormal ||= isAbnormal
      if (this.#isOverdue(transfer, peer, elapsedMs)) stuck.add(peer)
    }
    this.#transfers.clear()
    for (const { partner, id, version } of leads) {
      if (!moving.has(id)) track(`${partner} ${id} ${version}`, partner, { isAbnormal: true })
    }
    for (const peer of askedPeers)
      if (!isReceiving(peer)) track(peer, peer, { isAbnormal: transport.progressOf(peer) === 'failing' })
    if (stuck.size > 0) this.#report([...stuck])
  }

  /**
   * Updates how long a transfer has been stalled, and returns whether it should be reported. Only time in which
   * heartbeats arrive regularly is counted, because a blocked process sends neither data nor heartbeats.
   */
  #isOverdue(transfer: PendingTransfer, peer: string, elapsedMs: number): boolean {
    const { view } = this.#deps
    const heartbeat = view.peer(peer)?.beat ?? 0
    transfer.silentMs += elapsedMs
    if (heartbeat !== transfer.lastHeartbeat) {
      // Count at most two heartbeat intervals, which is the normal gap between the heartbeats that an observer
      // receives, plus one check interval. A longer gap suggests that the other process was blocked.
      transfer.stalledMs += Math.min(transfer.silentMs, 2 * view.config.heartbeatIntervalMs + elapsedMs)
      transfer.silentMs = 0
      transfer.lastHeartbeat = heartbeat
    }
    return transfer.isAbnormal && transfer.stalledMs >= reportAfterMs
  }

  #report(peers: readonly string[]): void {
    const { view, problems } = this.#deps
    // Replication also stalls if a log's signature is rejected, in which case the `key` problem already reports the
    // cause.
    if (view.config.identified && problems.counts.key > 0) return
    problems.report(
      {
        kind: 'tcp',
        subject: '',
        cause:
          `heartbeats from ${formatShortList(peers)} arrive, ` +
          'but state and other large messages do not get through',
        remedy: peers.every(this.#hasDescriptorShortage)
          ? 'raise the file descriptor limit of the peer that reports EMFILE'
          : 'check that firewalls allow TCP in both directions, and that the MTU fits the path, as in a tunnel',
      },
      ongoingProblemTtlMs,
    )
  }
}
