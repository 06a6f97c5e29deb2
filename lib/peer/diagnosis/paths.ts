import { isLoopback, parseAddress } from '../../net/address/address.js'
import { type CheckDeps, conditionLastsMs, firstFew } from './deps.js'

/**
 * Heartbeat intervals without a UDP response from an observer before UDP is reported blocked. The threshold is higher
 * while other datagrams are arriving, because a recovered path is only retried on every tenth heartbeat.
 */
const beatsWithoutAny = 30
const beatsWithOthers = 150
/** The minimum wait before reporting blocked UDP. By then, any dials that could reveal a wrong address are done. */
const patienceMsMin = 15_000
/** Failed dials, `pauseMs` apart, before a peer is reported as unreachable. A crashed peer is declared dead by then. */
const failuresMin = 2
const pauseMs = 4_000
/** Without UDP, a peer is dialled once it has been an observer for this long. */
const settledMs = 10_000
const doubtsMax = 8

/** A live peer whose address may be wrong. */
interface Doubt {
  failures: number
  /** Infinity during a dial. */
  dueAt: number
}

/**
 * Finds blocked UDP, and addresses that cannot be reached. Both leave datagrams unanswered, while a connection that the
 * other side has opened still works. A dial of the address tells them apart.
 *
 * Only other peers can see that an address is wrong. Its owner learns that from their reports.
 */
export class PathCheck {
  readonly #deps: CheckDeps
  readonly #complainants: () => readonly string[]
  readonly #lacksDescriptors: (peer: string) => boolean
  readonly #doubts = new Map<string, Doubt>()
  /** How long each observer has left datagrams unanswered; without UDP, how long it has been an observer. */
  #unprovenMs = new Map<string, number>()
  #datagramsIn = 0
  #silentMs = 0

  /** @param complainants returns the peers that cannot reach this one */
  constructor(deps: CheckDeps, complainants: () => readonly string[], lacksDescriptors: (peer: string) => boolean) {
    this.#deps = deps
    this.#complainants = complainants
    this.#lacksDescriptors = lacksDescriptors
  }

  /** Tests the address of a peer, if that peer is alive. */
  doubt(peer: string): void {
    const { transport, clock } = this.#deps
    if (transport.reaches === undefined || this.#doubts.has(peer) || this.#doubts.size >= doubtsMax) return
    if (this.#isAlive(peer)) this.#doubts.set(peer, { failures: 0, dueAt: clock.now() })
  }

  check(passedMs: number): void {
    const { view, transport } = this.#deps
    const { udp } = view.config
    const before = this.#unprovenMs
    this.#unprovenMs = new Map(view.observersWithoutUDP.map((peer) => [peer, (before.get(peer) ?? 0) + passedMs]))
    for (const [peer, ms] of this.#unprovenMs) if (ms === (udp ? passedMs : settledMs)) this.doubt(peer)
    const { datagramsIn } = transport.traffic
    this.#silentMs = datagramsIn === this.#datagramsIn ? this.#silentMs + passedMs : 0
    this.#datagramsIn = datagramsIn
    for (const [peer, doubt] of this.#doubts) this.#checkAddress(peer, doubt)
    if (!this.#checkOwnAddress() && udp) this.#checkUDP()
  }

  #checkAddress(peer: string, doubt: Doubt): void {
    const { view, transport, clock, problems } = this.#deps
    if (!this.#isAlive(peer)) return void this.#doubts.delete(peer)
    if (this.#lacksDescriptors(peer)) doubt.failures = 0
    if (doubt.failures >= failuresMin) {
      problems.report(
        {
          kind: 'address',
          subject: peer,
          cause: `the peer ${peer} is alive, but this peer cannot connect to that address`,
          remedy: 'correct its address option, open its port for TCP and UDP, or set addressMap on this peer',
        },
        conditionLastsMs,
      )
    }
    if (clock.now() < doubt.dueAt) return
    doubt.dueAt = Infinity
    const ended = (isReached: boolean): void => {
      doubt.failures++
      doubt.dueAt = clock.now() + pauseMs
      if (isReached) this.#doubts.delete(peer)
    }
    // at the loopback address of a peer on another machine, this peer may reach itself
    const isElsewhere = view.config.udp && this.#unprovenMs.has(peer) && isLocal(peer) && !isLocal(view.name)
    if (isElsewhere) ended(false)
    else transport.reaches?.(peer).then(ended, () => ended(false))
  }

  /** Returns whether this peer's address is wrong. */
  #checkOwnAddress(): boolean {
    const {
      view: { name },
      problems,
    } = this.#deps
    const peers = this.#complainants()
    if (peers.length === 0) return false
    problems.report(
      {
        kind: 'address',
        subject: '',
        cause: `${firstFew(peers)} cannot reach this peer at its address ${name}`,
        remedy: isLocal(name)
          ? 'set the address option to one that other machines can reach'
          : 'set the address option to one that the other peers can reach, check bind, and open the port for TCP ' +
            'and UDP',
      },
      conditionLastsMs,
    )
    return true
  }

  #checkUDP(): void {
    const { view, transport, clock, problems } = this.#deps
    const { heartbeatIntervalMs } = view.config
    const patienceMs = (beats: number): number => Math.max(patienceMsMin, beats * heartbeatIntervalMs)
    const isSilent = this.#silentMs >= patienceMs(beatsWithoutAny)
    // a single datagram from the other side does not end the problem
    const msMin = patienceMs(isSilent || problems.counts.udp > 0 ? beatsWithoutAny : beatsWithOthers)
    // A paused process doesn't respond over TCP either.
    const hasTCP = (peer: string): boolean =>
      !this.#doubts.has(peer) &&
      view.peer(peer, clock.now())?.muteMs === 0 &&
      transport.progressOf?.(peer) !== 'failing'
    const mute = [...this.#unprovenMs].filter(([peer, ms]) => ms >= msMin && hasTCP(peer))
    // a wrong clock makes peers refuse datagrams that do arrive
    if (mute.length === 0 || problems.counts.clock > 0) return
    problems.report(
      {
        kind: 'udp',
        subject: '',
        cause: `UDP is blocked: datagrams to ${firstFew(mute.map(([peer]) => peer))} get no response, while TCP works`,
        remedy: "open the peers' ports for UDP in both directions, or set udp: false on all peers",
      },
      conditionLastsMs,
    )
  }

  #isAlive(peer: string): boolean {
    const { view } = this.#deps
    // A stopping peer may refuse connections on purpose.
    return view.peer(peer)?.state === 'alive' && !view.hasClosedPort(peer)
  }
}

function isLocal(peer: string): boolean {
  return isLoopback(parseAddress(peer).host)
}
