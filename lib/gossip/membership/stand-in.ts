import type { GossipConfig } from '../config.js'
import type { Member } from './member.js'
import type { Mesh } from './mesh.js'

/** How far along the ring a peer stands in for silent observers. */
const reach = 16

/**
 * Decides when this peer stands in for observers that are silent themselves. Peers fail together, as the processes of
 * one machine do. Some are then left with too few observers to confirm a suspicion, or with none.
 */
export class StandIn {
  readonly #config: GossipConfig
  readonly #mesh: Mesh
  /** When to test the own network again, at the earliest. */
  #pausedUntil = -Infinity
  #awaitsEcho = false

  constructor(config: GossipConfig, mesh: Mesh) {
    this.#config = config
    this.#mesh = mesh
  }

  /** When to ask for an echo: once two `watched` members have been silent for `overdueMs`. */
  dueAt(watched: readonly Member[], overdueMs: number): number {
    if (this.#mesh.liveCount <= watched.length) return Infinity
    return Math.max(this.#pausedUntil, secondSilentSince(watched) + overdueMs)
  }

  /** Records the request. Without an echo, this peer may be the one that is cut off, and must not suspect more. */
  asked(now: number): void {
    this.#pausedUntil = now + 2 * this.#config.heartbeatIntervalMs
    this.#awaitsEcho = true
  }

  /** Handles an echo. Returns the further members to watch: the overdue ones may be their only observers. */
  answered(watched: readonly Member[], overdueMs: number, now: number): Member[] {
    const isNeeded = this.#awaitsEcho && now >= secondSilentSince(watched) + overdueMs
    this.#awaitsEcho = false
    return isNeeded ? this.#mesh.rings[0].preceding(this.#mesh.self, reach) : []
  }

  /** Whether this peer is one of the first `count` after a suspect that are no suspects themselves. */
  isNeededFor(suspect: Member, count: number): boolean {
    const {
      rings: [ring],
      self,
    } = this.#mesh
    return ring
      .following(suspect, reach)
      .filter(({ state }) => state === 'alive')
      .slice(0, count)
      .includes(self)
  }

  /**
   * Whether a suspicion has lasted long enough for a stand-in to confirm it. The regular observers would not have been
   * faster, so a stalled peer has the same time to refute it.
   */
  canConfirm(suspectedAt: number, probedAt: number, now: number): boolean {
    const { heartbeatIntervalMs } = this.#config
    return now >= suspectedAt + 1.5 * heartbeatIntervalMs && now >= probedAt + heartbeatIntervalMs / 2
  }
}

/** Time of the second oldest among the latest heartbeats of the members. */
function secondSilentSince(members: readonly Member[]): number {
  let first = Infinity
  let second = Infinity
  for (const { contact } of members) {
    const at = contact.detector?.lastHeartbeat ?? Infinity
    second = Math.min(second, Math.max(first, at))
    first = Math.min(first, at)
  }
  return second
}
