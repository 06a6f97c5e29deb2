import type { GossipConfig } from '../config.js'
import type { Suspicion } from './member-state/suspicion.js'
import type { Member } from './member.js'
import type { BasePhiDetector } from './phi.js'

/** Heartbeats alternate between observers when there are at least this many. */
const minObserversToAlternate = 4
/**
 * An observer's view of a member's heartbeat counter can lag behind the other observers' by this much, if it missed the
 * last heartbeat that was sent to it.
 */
const maxObserverCounterLag = 3
/**
 * If this peer doesn't observe a member, its view of the member's heartbeat counter can be this much lower than that of
 * the peers that exchange digests with the member.
 */
const maxNonObserverCounterLag = 10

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
  setObserverCount(count: number): void {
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

  /**
   * The extra delay before suspecting a member. When heartbeats alternate, each observer receives them less often and
   * therefore also starts probing later.
   */
  get suspicionDelayMs(): number {
    return this.#isActive ? this.#config.minSuspicionMs / 4 : 0
  }

  /**
   * When this peer starts watching a member temporarily, such as after an unanswered request, it assumes that the
   * member has already been silent for this long.
   */
  get initialWatchSilenceMs(): number {
    return this.#isActive ? this.#config.heartbeatIntervalMs : 0
  }

  /** Tells a failure detector that a member's heartbeat counter has advanced by `beats`. */
  recordHeartbeat(detector: BasePhiDetector, beats: number, now: number): void {
    if (this.#isActive) detector.heartbeat(now, Math.min(4, beats), 2)
    else detector.heartbeat(now)
  }

  /**
   * Returns the highest heartbeat counter that any peer can have received from a silent member. A suspicion must carry
   * this value, because peers ignore a suspicion whose counter is lower than one they have already seen.
   */
  getMaxPossibleBeat(member: Member): number {
    if (!this.#isActive) return member.beat
    return member.beat + (member.liveness.isWatchedTemporarily ? maxNonObserverCounterLag : maxObserverCounterLag)
  }

  /**
   * Called when another observer confirms a suspicion. Restarts the suspicion's timeout if that observer received a
   * later heartbeat, because the member's silence only started then.
   */
  onConfirmation(suspicion: Readonly<Suspicion>, beat: number, now: number): void {
    if (!this.#isActive || beat <= suspicion.latestBeat || beat > suspicion.beat + maxObserverCounterLag) return
    suspicion.restart(beat, now - this.suspicionDelayMs)
  }
}
