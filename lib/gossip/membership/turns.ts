import type { GossipConfig } from '../config.js'
import type { Suspicion } from './member-state/suspicion.js'
import type { Member } from './member.js'
import type { PhiAccrualDetector } from './phi.js'

/** Observers take turns from this number on. */
const observersMin = 4
/** The other observers of a silent member can be this many heartbeats ahead, if this one missed its last turn. */
const othersBeats = 3
/** Its partners in exchanges can be this many ahead of a peer that is not one of its observers. */
const partnersBeats = 10

/**
 * Lets observers take turns: each receives every second heartbeat, which halves the traffic of an idle cluster. All
 * that differs for the failure detector then is in this class.
 */
export class Turns {
  readonly #config: GossipConfig
  #areTaken = false
  #current: 0 | 1 = 0

  constructor(config: GossipConfig) {
    this.#config = config
  }

  // ---- for the sender of heartbeats

  /** Sets the number of observers that could take turns. */
  setObservers(count: number): void {
    this.#areTaken = count >= observersMin
    if (!this.#areTaken) this.#current = 0
  }

  /** The turn that receives the next heartbeat. */
  get current(): 0 | 1 {
    return this.#current
  }

  /** The turn of the observer at this position. */
  of(position: number): 0 | 1 {
    return this.#areTaken && position % 2 === 1 ? 1 : 0
  }

  advance(): void {
    this.#current = this.of(this.#current + 1)
  }

  // ---- for the observer

  /** After this silence, a heartbeat is lost or late. */
  get overdueMs(): number {
    return this.#config.heartbeatIntervalMs * (this.#areTaken ? 2.2 : 1.2)
  }

  /** Observers that take turns begin to probe later, so they also suspect later. */
  get patienceMs(): number {
    return this.#areTaken ? this.#config.suspicionMinMs / 4 : 0
  }

  /** Silence that counts for a member at once when it has left a request unanswered. */
  get headStartMs(): number {
    return this.#areTaken ? this.#config.heartbeatIntervalMs : 0
  }

  /** Reports to a detector that the heartbeat has risen by `beats`. */
  record(detector: PhiAccrualDetector, beats: number, now: number): void {
    if (this.#areTaken) detector.heartbeat(now, Math.min(4, beats), 2)
    else detector.heartbeat(now)
  }

  /** The latest heartbeat that any peer can have of a silent member. That peer would ignore a lower suspicion. */
  latestBeat(member: Member): number {
    if (!this.#areTaken) return member.beat
    return member.beat + (member.liveness.isWatchedTemporarily ? partnersBeats : othersBeats)
  }

  /** Restarts the timeout if an observer with a later turn confirms: the silence began only after its heartbeat. */
  confirmed(suspicion: Readonly<Suspicion>, beat: number, now: number): void {
    if (!this.#areTaken || beat <= suspicion.latestBeat || beat > suspicion.beat + othersBeats) return
    suspicion.restart(beat, now - this.patienceMs)
  }
}
