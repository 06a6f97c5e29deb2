import type { Components } from './components.js'
import type { Inbox } from './inbox.js'

/** Tracks idle mode, in which a peer only sends heartbeats and skips the rest of each tick. */
export class IdleMode {
  readonly #inbox: Inbox
  #until = -Infinity
  #nextOtherWake = Infinity
  /** The value of `#stateMessageCount` at the latest full tick. */
  #messagesAtLastTick = 0

  constructor(inbox: Inbox) {
    this.#inbox = inbox
  }

  /** When idle mode ends. Until then, only heartbeats are due. */
  get until(): number {
    return this.#until
  }

  /** The time of the next wake-up for anything other than a heartbeat. */
  get nextOtherWake(): number {
    return this.#nextOtherWake
  }

  /** Enters idle mode until `wake` at the latest, unless a component has work for the next tick. */
  enterIfIdle(
    { antiEntropy, broadcast, formerMembers, liveness, memberList, requests }: Components,
    wake: number,
  ): void {
    if (!antiEntropy.isQuiet || this.#messagesAtLastTick !== this.#stateMessageCount) return
    if (memberList.liveCount === 0 || memberList.hasRecentChanges) return
    if (!liveness.isIdle || !requests.isIdle || !broadcast.isIdle) return
    this.#nextOtherWake = wake
    // Anti-entropy exchanges and dials to former members don't set their own timers, so idle mode must end when one is
    // due.
    this.#until = Math.min(wake, antiEntropy.nextExchangeAt, formerMembers.nextDialAt)
  }

  exit(): void {
    this.#until = -Infinity
  }

  /**
   * Called on a full tick. Exits idle mode, and records that the work for all messages received so far is being done.
   */
  onFullTick(): void {
    this.exit()
    this.#messagesAtLastTick = this.#stateMessageCount
  }

  /** The number of received messages that can carry state. After one of them, any component may have work to do. */
  get #stateMessageCount(): number {
    const { news, repair } = this.#inbox.received
    return news.messages + repair.messages
  }
}
