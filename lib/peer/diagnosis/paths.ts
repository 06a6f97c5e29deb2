import { hasLoopbackHost } from '../../net/address/address.js'
import { type CheckDeps, ongoingProblemTtlMs, formatShortList } from './deps.js'

/**
 * UDP is reported as blocked after this many heartbeat intervals without a UDP response from an observer.
 * `silentUDPHeartbeatLimit` applies if no datagrams arrive from any peer. Otherwise, the higher
 * `activeUDPHeartbeatLimit` applies, because UDP to an unresponsive peer is retried only on every tenth heartbeat.
 */
const silentUDPHeartbeatLimit = 30
const activeUDPHeartbeatLimit = 150
/**
 * The minimum delay before UDP is reported as blocked. It gives the TCP probes time to show whether a wrong address is
 * the real cause.
 */
const minReportDelayMs = 15_000
/**
 * A peer is reported as unreachable after this many failed connection attempts, which are `retryDelayMs` apart. A
 * crashed peer is declared dead within that time, so it isn't reported.
 */
const minProbeFailures = 2
const retryDelayMs = 4_000
/**
 * If UDP is disabled, the address of each of this peer's observers is probed over TCP after this delay, measured from
 * when it became an observer.
 */
const observerProbeDelayMs = 10_000
const maxProbes = 8

/** Tracks the test connections to a live peer whose address might be wrong. */
interface AddressProbe {
  failures: number
  /** When the next dial is due, or Infinity while one is in flight. */
  dueAt: number
}

/**
 * Detects blocked UDP and unreachable addresses. In both cases, datagrams get no response while a connection opened by
 * the other side still works, so this check connects to the address to distinguish them.
 *
 * A peer can't see that its own address is wrong. It finds out from the problems that other peers publish.
 */
export class ConnectivityCheck {
  readonly #deps: CheckDeps
  readonly #peersUnableToReachUs: () => readonly string[]
  readonly #hasDescriptorShortage: (peer: string) => boolean
  readonly #probes = new Map<string, AddressProbe>()
  /**
   * For each observer, how long it hasn't responded over UDP. If UDP is disabled, this is the time since it became an
   * observer.
   */
  #udpSilenceMsByObserver = new Map<string, number>()
  #datagramsIn = 0
  #udpSilentMs = 0

  /** @param peersUnableToReachUs returns the peers that report being unable to reach this one */
  constructor(
    deps: CheckDeps,
    peersUnableToReachUs: () => readonly string[],
    lacksDescriptors: (peer: string) => boolean,
  ) {
    this.#deps = deps
    this.#peersUnableToReachUs = peersUnableToReachUs
    this.#hasDescriptorShortage = lacksDescriptors
  }

  /** Starts testing a peer's address, if that peer is alive and fewer than `maxProbes` addresses are being tested. */
  probe(peer: string): void {
    const { transport, clock } = this.#deps
    if (transport.reaches === undefined || this.#probes.has(peer) || this.#probes.size >= maxProbes) return
    if (this.#isAlive(peer)) this.#probes.set(peer, { failures: 0, dueAt: clock.now() })
  }

  check(elapsedMs: number): void {
    const { view, transport } = this.#deps
    const { udp } = view.config
    const before = this.#udpSilenceMsByObserver
    this.#udpSilenceMsByObserver = new Map(
      view.observersWithoutUDP.map((peer) => [peer, (before.get(peer) ?? 0) + elapsedMs]),
    )
    for (const [peer, ms] of this.#udpSilenceMsByObserver)
      if (ms === (udp ? elapsedMs : observerProbeDelayMs)) this.probe(peer)
    const { datagramsIn } = transport.traffic
    this.#udpSilentMs = datagramsIn === this.#datagramsIn ? this.#udpSilentMs + elapsedMs : 0
    this.#datagramsIn = datagramsIn
    for (const [peer, probe] of this.#probes) this.#checkAddress(peer, probe)
    if (!this.#checkOwnAddress() && udp) this.#checkUDP()
  }

  #checkAddress(peer: string, probe: AddressProbe): void {
    const { view, transport, clock, problems } = this.#deps
    if (!this.#isAlive(peer)) return void this.#probes.delete(peer)
    if (this.#hasDescriptorShortage(peer)) probe.failures = 0
    if (probe.failures >= minProbeFailures) {
      problems.report(
        {
          kind: 'address',
          subject: peer,
          cause: `the peer ${peer} is alive, but this peer cannot connect to that address`,
          remedy: 'correct its address option, open its port for TCP and UDP, or set addressMap on this peer',
        },
        ongoingProblemTtlMs,
      )
    }
    if (clock.now() < probe.dueAt) return
    probe.dueAt = Infinity
    const onDialResult = (isReached: boolean): void => {
      probe.failures++
      probe.dueAt = clock.now() + retryDelayMs
      if (isReached) this.#probes.delete(peer)
    }
    // Don't dial the loopback address of a peer on another machine, because this peer might connect to itself.
    const isElsewhere =
      view.config.udp && this.#udpSilenceMsByObserver.has(peer) && hasLoopbackHost(peer) && !hasLoopbackHost(view.name)
    if (isElsewhere) onDialResult(false)
    else transport.reaches?.(peer).then(onDialResult, () => onDialResult(false))
  }

  /** Reports a problem and returns true if other peers can't reach this peer at its address. */
  #checkOwnAddress(): boolean {
    const {
      view: { name },
      problems,
    } = this.#deps
    const peers = this.#peersUnableToReachUs()
    if (peers.length === 0) return false
    problems.report(
      {
        kind: 'address',
        subject: '',
        cause: `${formatShortList(peers)} cannot reach this peer at its address ${name}`,
        remedy: hasLoopbackHost(name)
          ? 'set the address option to one that other machines can reach'
          : 'set the address option to one that the other peers can reach, check bind, and open the port for TCP ' +
            'and UDP',
      },
      ongoingProblemTtlMs,
    )
    return true
  }

  #checkUDP(): void {
    const { view, transport, clock, problems } = this.#deps
    const { heartbeatIntervalMs } = view.config
    const reportDelayMs = (beats: number): number => Math.max(minReportDelayMs, beats * heartbeatIntervalMs)
    const isSilent = this.#udpSilentMs >= reportDelayMs(silentUDPHeartbeatLimit)
    // While the `udp` problem is active, keep using the shorter delay, so that a single incoming datagram doesn't clear
    // the problem.
    const thresholdMs = reportDelayMs(
      isSilent || problems.counts.udp > 0 ? silentUDPHeartbeatLimit : activeUDPHeartbeatLimit,
    )
    // Blame UDP only if the peer responds over TCP, because a paused process doesn't respond over either.
    const hasTCP = (peer: string): boolean =>
      !this.#probes.has(peer) &&
      view.peer(peer, clock.now())?.muteMs === 0 &&
      transport.progressOf?.(peer) !== 'failing'
    const mute = [...this.#udpSilenceMsByObserver].filter(([peer, ms]) => ms >= thresholdMs && hasTCP(peer))
    // With a wrong clock, datagrams do arrive but are rejected, so UDP isn't to blame.
    if (mute.length === 0 || problems.counts.clock > 0) return
    problems.report(
      {
        kind: 'udp',
        subject: '',
        cause:
          `UDP is blocked: datagrams to ${formatShortList(mute.map(([peer]) => peer))} get no response, ` +
          'while TCP works',
        remedy: "open the peers' ports for UDP in both directions, or set udp: false on all peers",
      },
      ongoingProblemTtlMs,
    )
  }

  #isAlive(peer: string): boolean {
    const { view } = this.#deps
    // A stopping peer can refuse connections on purpose.
    return view.peer(peer)?.state === 'alive' && !view.hasClosedPort(peer)
  }
}
