/** The maximum number of observers that are counted for one suspicion. */
const maxObservers = 16

/** A suspicion that a member has failed. Callers only see it as `Readonly`, so every change goes through a method. */
export class Suspicion {
  /** When the suspicion's timeout started. */
  since: number
  /** The member's heartbeat counter at the time of the suspicion. A higher value refutes the suspicion. */
  readonly beat: number
  /** The highest heartbeat counter that any of the member's regular observers has reported in a suspicion. */
  latestBeat: number
  /** Whether this peer has written the suspicion to its log. */
  isAnnounced = false
  /**
   * When this peer started waiting for the suspect to respond, either as a backup observer or after being cut off
   * itself.
   */
  unansweredSince: number | undefined = undefined
  /** Whether another peer has reported the suspect as dead. */
  isReportedDead = false
  /** How many times this peer has tried to connect to the suspect to verify a report of its death. */
  deathCheckCount = 0
  readonly #observers = new Set<string>()

  constructor(beat: number, now: number) {
    this.since = now
    this.beat = this.latestBeat = beat
  }

  /**
   * The names of the observers that suspect the member. Additional observers shorten the timeout, down to a minimum.
   */
  get observers(): ReadonlySet<string> {
    return this.#observers
  }

  confirm(observer: string): void {
    if (this.#observers.size < maxObservers) this.#observers.add(observer)
  }

  /** Restarts the timeout, because an observer received a later heartbeat. */
  restart(beat: number, since: number): void {
    this.latestBeat = beat
    this.since = Math.max(this.since, since)
  }

  /** Excludes a stall of this process from the timeout. */
  subtractStall(stalledMs: number, now: number): void {
    this.since = Math.min(now, this.since + stalledMs)
    this.stopWaiting()
  }

  /** Starts waiting for a response, unless this peer is already waiting. Returns when the wait started. */
  startWaiting(now: number): number {
    return (this.unansweredSince ??= now)
  }

  stopWaiting(): void {
    this.unansweredSince = undefined
  }

  markAnnounced(): void {
    this.isAnnounced = true
  }

  markReportedDead(): void {
    this.isReportedDead = true
  }

  recordDeathCheck(): void {
    this.deathCheckCount++
  }
}
