import type { Components } from './components.js'
import type { LeaveProtocol } from './joining/leaving.js'
import type { Member } from './membership/member.js'
import { startTimeKey, startTimeTtlMs } from './state/start-key.js'

/** A peer's lifecycle state, which `Gossip` shares with `view`, `seeds`, `connections` and its log listener. */
export class RunState {
  running: Components | undefined
  /**
   * Collects the receipts for a graceful shutdown. Set from when the leave message is written until the peer has
   * stopped.
   */
  leaveProtocol: LeaveProtocol | undefined
  startedAt = 0
  /** The time of the latest call into `Gossip`, for callbacks that are not passed the time. */
  now = 0

  member(name: string): Member | undefined {
    return this.running?.memberList.getByName(name)
  }

  /**
   * Returns when a peer started, on the same clock as `now`. If its log has no start time, this is estimated from its
   * incarnation number, which is a wall clock time.
   */
  getStartTime(peer: string, now: number, log = this.member(peer)?.log): number {
    const published = log?.get(startTimeKey, now)
    if (published !== undefined) return published.deadline - startTimeTtlMs
    const localIncarnation = this.running?.memberList.self.identity.incarnation ?? 0
    return this.startedAt + (this.member(peer)?.identity.incarnation ?? 0) - localIncarnation
  }
}
