import type { BasePhiDetector } from '../phi.js'
import { Suspicion } from './suspicion.js'

/** The liveness of a member. The public API treats `suspect` as alive. */
export type MemberState = 'alive' | 'suspect' | 'dead' | 'left'

/** The properties of `Member` that only this file writes. */
interface HasLivenessState {
  state: MemberState
  beat: number
  liveness: Readonly<LivenessState>
}

/** What the failure detector knows about a member. See `Member` for why the methods are static. */
export class LivenessState {
  static readonly initial: Readonly<LivenessState> = Object.freeze(new LivenessState())

  /** The failure detector for the member's heartbeats. Set only while this peer watches the member. */
  detector: BasePhiDetector | undefined = undefined
  /** Whether the member is watched only until its next heartbeat, for example because it didn't respond to a digest. */
  isWatchedTemporarily = false
  probedAt = -Infinity
  suspicion: Readonly<Suspicion> | undefined = undefined
  /** The heartbeat counter that the member announced when it last refuted a suspicion. */
  refutedBeat = 0
  /** The member's heartbeat counter when it was declared dead. Only a higher value revives it. */
  heartbeatAtDeath = 0
  /** When the member died or left, or Infinity while it is live. */
  stoppedAt = Infinity
  /**
   * Whether a refused connection has indicated that the member's process exited. It stays set if the member is revived.
   */
  wasConnectionRefused = false
  /**
   * Whether the member turned out to be alive after a refused connection, in which case later refusals prove nothing.
   */
  ignoresRefusals = false
  /**
   * When the member was last known to be alive, if nothing has arrived from it since this process was suspended.
   * Otherwise Infinity. See `resume-detector.ts`.
   */
  lastSeenBeforeSleep = Infinity

  static #getWritableState(member: HasLivenessState): LivenessState {
    const { liveness } = member
    return liveness === LivenessState.initial ? (member.liveness = new LivenessState()) : liveness
  }

  /** Updates the member's heartbeat. A lower value is ignored, because heartbeats never decrease. */
  static raiseHeartbeat(member: HasLivenessState, beat: number): void {
    if (beat > member.beat) member.beat = beat
  }

  // ---- watching

  static watch(member: HasLivenessState, detector: BasePhiDetector): void {
    LivenessState.#getWritableState(member).detector = detector
  }

  static setWatchedTemporarily(member: HasLivenessState, isTemporary: boolean): void {
    LivenessState.#getWritableState(member).isWatchedTemporarily = isTemporary
  }

  static unwatch(member: HasLivenessState): void {
    const liveness = LivenessState.#getWritableState(member)
    liveness.detector = undefined
    liveness.isWatchedTemporarily = false
  }

  static markProbed(member: HasLivenessState, now: number): void {
    LivenessState.#getWritableState(member).probedAt = now
  }

  // ---- suspicion

  static suspect(member: HasLivenessState, beat: number, now: number): Readonly<Suspicion> {
    member.state = 'suspect'
    return (LivenessState.#getWritableState(member).suspicion = new Suspicion(beat, now))
  }

  static clearSuspicion(member: HasLivenessState): void {
    LivenessState.#getWritableState(member).suspicion = undefined
    if (member.state === 'suspect') member.state = 'alive'
  }

  static markRefuted(member: HasLivenessState, beat: number): void {
    LivenessState.#getWritableState(member).refutedBeat = beat
  }

  // ---- death

  static markConnectionRefused(member: HasLivenessState): void {
    LivenessState.#getWritableState(member).wasConnectionRefused = true
  }

  static markStopped(member: HasLivenessState, how: 'dead' | 'left', at: number): void {
    const liveness = LivenessState.#getWritableState(member)
    member.state = how
    liveness.heartbeatAtDeath = member.beat
    liveness.stoppedAt = at
    liveness.suspicion = undefined
  }

  static revive(member: HasLivenessState): void {
    const liveness = LivenessState.#getWritableState(member)
    member.state = 'alive'
    liveness.stoppedAt = Infinity
    liveness.suspicion = undefined
    if (liveness.wasConnectionRefused) liveness.ignoresRefusals = true
  }

  // ---- after this process was suspended

  static markUnverified(member: HasLivenessState, since: number): void {
    const liveness = LivenessState.#getWritableState(member)
    liveness.lastSeenBeforeSleep = Math.min(liveness.lastSeenBeforeSleep, since)
  }

  /**
   * Records that the member was alive at the time `at`. If that is the current time, this clears `lastSeenBeforeSleep`.
   * Otherwise, it sets that field to `at`.
   */
  static markSeen(member: HasLivenessState, at: number, now: number): void {
    LivenessState.#getWritableState(member).lastSeenBeforeSleep = at >= now ? Infinity : at
  }
}
