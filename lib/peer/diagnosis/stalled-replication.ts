import { type CheckDeps, conditionTtlMs, formatShortList } from './deps.js'

/** Repairs and the replacement of a dead connection take a few seconds. */
const reportAfterMs = 15_000

/** Something that this peer expects from another. */
interface PendingTransfer {
  /** The time without progress in which the other peer's heartbeats have arrived. */
  ms: number
  /** The other peer's latest heartbeat, and the time since. */
  beat: number
  silentMs: number
  /** Whether the delay is known to be a fault. */
  isAbnormal: boolean
}

/**
 * Finds peers whose heartbeats arrive while their data does not, as with blocked TCP or a wrong MTU. It sends nothing.
 *
 * Missing entries of a log are requested by datagram, so their absence is a fault. A request over the connection may
 * wait behind a long upload. A missing answer therefore counts only once that connection has failed.
 */
export class StalledReplicationCheck {
  readonly #deps: CheckDeps
  readonly #lacksDescriptors: (peer: string) => boolean
  readonly #transfers = new Map<string, PendingTransfer>()

  constructor(deps: CheckDeps, lacksDescriptors: (peer: string) => boolean) {
    this.#deps = deps
    this.#lacksDescriptors = lacksDescriptors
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
      const transfer = before.get(key) ?? { ms: 0, beat: 0, silentMs: 0, isAbnormal }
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

  /** A blocked process sends no heartbeats either, so only the time between regular heartbeats counts. */
  #isOverdue(transfer: PendingTransfer, peer: string, elapsedMs: number): boolean {
    const { view } = this.#deps
    const beat = view.peer(peer)?.beat ?? 0
    transfer.silentMs += elapsedMs
    if (beat !== transfer.beat) {
      // An observer gets every second heartbeat.
      transfer.ms += Math.min(transfer.silentMs, 2 * view.config.heartbeatIntervalMs + elapsedMs)
      transfer.silentMs = 0
      transfer.beat = beat
    }
    return transfer.isAbnormal && transfer.ms >= reportAfterMs
  }

  #report(peers: readonly string[]): void {
    const { view, problems } = this.#deps
    // A log with a rejected signature also stalls, and the `key` problem already reports the cause.
    if (view.config.identified && problems.counts.key > 0) return
    problems.report(
      {
        kind: 'tcp',
        subject: '',
        cause: `heartbeats from ${formatShortList(peers)} arrive, but state and other large messages do not get through`,
        remedy: peers.every(this.#lacksDescriptors)
          ? 'raise the file descriptor limit of the peer that reports EMFILE'
          : 'check that firewalls allow TCP in both directions, and that the MTU fits the path, as in a tunnel',
      },
      conditionTtlMs,
    )
  }
}
