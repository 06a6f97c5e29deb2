import { type CheckDeps, conditionLastsMs, firstFew } from './deps.js'

/** Repairs and the replacement of a dead connection take a few seconds. */
const patienceMs = 15_000

/** Something that this peer expects from another. */
interface Wait {
  /** The time without progress in which the other peer's heartbeats have arrived. */
  ms: number
  /** The other peer's latest heartbeat, and the time since. */
  beat: number
  silentMs: number
  /** Whether the delay is known to be a fault. */
  isFault: boolean
}

/**
 * Finds peers whose heartbeats arrive while their data does not, as with blocked TCP or a wrong MTU. It sends nothing.
 *
 * Missing entries of a log are requested by datagram, so their absence is a fault. A request over the connection may
 * wait behind a long upload. A missing answer therefore counts only once that connection has failed.
 */
export class StandstillCheck {
  readonly #deps: CheckDeps
  readonly #lacksDescriptors: (peer: string) => boolean
  readonly #waits = new Map<string, Wait>()

  constructor(deps: CheckDeps, lacksDescriptors: (peer: string) => boolean) {
    this.#deps = deps
    this.#lacksDescriptors = lacksDescriptors
  }

  check(passedMs: number): void {
    const { view, transport } = this.#deps
    const awaited = view.awaited()
    if (awaited === undefined || transport.progressOf === undefined) {
      if (this.#waits.size > 0) this.#waits.clear()
      return
    }
    const isReceiving = (peer: string): boolean => transport.progressOf?.(peer) === 'receiving'
    const { leads, askedPeers } = awaited
    const moving = new Set(leads.filter((it) => isReceiving(it.partner) || isReceiving(it.owner)).map(({ id }) => id))
    const before = new Map(this.#waits)
    const stuck = new Set<string>()
    const follow = (key: string, peer: string, { isFault }: { isFault: boolean }): void => {
      const wait = before.get(key) ?? { ms: 0, beat: 0, silentMs: 0, isFault }
      this.#waits.set(key, wait)
      wait.isFault ||= isFault
      if (this.#isOverdue(wait, peer, passedMs)) stuck.add(peer)
    }
    this.#waits.clear()
    for (const { partner, id, version } of leads) {
      if (!moving.has(id)) follow(`${partner} ${id} ${version}`, partner, { isFault: true })
    }
    for (const peer of askedPeers)
      if (!isReceiving(peer)) follow(peer, peer, { isFault: transport.progressOf(peer) === 'failing' })
    if (stuck.size > 0) this.#report([...stuck])
  }

  /** A blocked process sends no heartbeats either, so only the time between regular heartbeats counts. */
  #isOverdue(wait: Wait, peer: string, passedMs: number): boolean {
    const { view } = this.#deps
    const beat = view.peer(peer)?.beat ?? 0
    wait.silentMs += passedMs
    if (beat !== wait.beat) {
      // An observer gets every second heartbeat.
      wait.ms += Math.min(wait.silentMs, 2 * view.config.heartbeatIntervalMs + passedMs)
      wait.silentMs = 0
      wait.beat = beat
    }
    return wait.isFault && wait.ms >= patienceMs
  }

  #report(peers: readonly string[]): void {
    const { view, problems } = this.#deps
    // A log with a rejected signature also stalls, and the `key` problem already reports the cause.
    if (view.config.identified && problems.counts.key > 0) return
    problems.report(
      {
        kind: 'tcp',
        subject: '',
        cause: `heartbeats from ${firstFew(peers)} arrive, but state and other large messages do not get through`,
        remedy: peers.every(this.#lacksDescriptors)
          ? 'raise the file descriptor limit of the peer that reports EMFILE'
          : 'check that firewalls allow TCP in both directions, and that the MTU fits the path, as in a tunnel',
      },
      conditionLastsMs,
    )
  }
}
