import type { GossipConfig } from '../config.js'
import type { Suspicion } from './member-state/suspicion.js'
import type { Member } from './member.js'
import type { PhiAccrualDetector } from './phi.js'

/** Heartbeats alternate between observers when there are at least this many. */
const minObserversToAlternate = 4
/** How many heartbeats ahead a silent member's other observers can be, if this peer missed the last one sent to it. */
const maxObserverLeadBeats = 3
/** How many heartbeats a member's exchange partners can be ahead of a peer that isn't one of its observers. */
const maxPartnerLeadBeats = 10

/**
 * Alternates heartbeats between two groups of observers, so that each observer receives every other one. This halves
 * the traffic of an idle cluster. All of the adjustments that this requires in the failure detector are in this class.
 */
export class HeartbeatRotation {
  readonly #config: GossipConfig
  #isActive = false
  #currentGroup: 0 | 1 = 0

  constructor(config: GossipConfig) {
    this.#config = config
  }

  // ---- for the sender of heartbeats

  /** Sets the number of observers that heartbeats could alternate between. */
  setObservers(count: number): void {
    this.#isActive = count >= minObserversToAlternate
    if (!this.#isActive) this.#currentGroup = 0
  }

  /** Which of the two groups of observers receives the next heartbeat. */
  get currentGroup(): 0 | 1 {
    return this.#currentGroup
  }

  /** The group that the observer at this position belongs to. */
  groupOf(position: number): 0 | 1 {
    return this.#isActive && position % 2 === 1 ? 1 : 0
  }

  advance(): void {
    this.#currentGroup = this.groupOf(this.#currentGroup + 1)
  }

  // ---- for the observer

  /** How long a member can be silent before its heartbeat is considered lost or late. */
  get overdueMs(): number {
    return this.#config.heartbeatIntervalMs * (this.#isActive ? 2.2 : 1.2)
  }

  /** The extra delay before suspecting a member, because alternating observers also start probing later. */
  get suspicionDelayMs(): number {
    return this.#isActive ? this.#config.minSuspicionMs / 4 : 0
  }

  /** How long a member is assumed to have been silent when a temporary watch starts, as after an unanswered request. */
  get initialWatchSilenceMs(): number {
    return this.#isActive ? this.#config.heartbeatIntervalMs : 0
  }

  /** Tells a detector that the heartbeat has advanced by `beats`. */
  recordHeartbeat(detector: PhiAccrualDetector, beats: number, now: number): void {
    if (this.#isActive) detector.heartbeat(now, Math.min(4, beats), 2)
    else detector.heartbeat(now)
  }

  /**
   * The highest heartbeat that any peer can have received from a silent member. That peer would ignore a suspicion with
   * a lower one.
   */
  getMaxPossibleBeat(member: Member): number {
    if (!this.#isActive) return member.beat
    return member.beat + (member.liveness.isWatchedTemporarily ? maxPartnerLeadBeats : maxObserverLeadBeats)
  }

  /** Restarts the timeout if the confirming observer received a later heartbeat, since the silence started after it. */
  onConfirmation(suspicion: Readonly<Suspicion>, beat: number, now: number): void {
    if (!this.#isActive || beat <= suspicion.latestBeat || beat > suspicion.beat + maxObserverLeadBeats) return
    suspicion.restart(beat, now - this.suspicionDelayMs)
  }
}
