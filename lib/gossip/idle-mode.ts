import type { Components } from './components.js'
import type { Inbox } from './inbox.js'

/** The time in which an idle peer only sends heartbeats, and skips all else that a tick does. */
export class IdleMode {
  readonly #inbox: Inbox
  #until = -Infinity
  #nextOtherWake = Infinity
  /** The value of `#messagesWithState` at the latest tick. */
  #messagesAtLastTick = 0

  constructor(inbox: Inbox) {
    this.#inbox = inbox
  }

  /** Until then only heartbeats are due. */
  get until(): number {
    return this.#until
  }

  /** The first wake-up for anything else. */
  get nextOtherWake(): number {
    return this.#nextOtherWake
  }

  /** Begins a rest that ends by `wake`, unless work waits for whichever tick comes next. */
  enterIfIdle(
    { antiEntropy, broadcast, formerMembers, liveness, memberList, requests }: Components,
    wake: number,
  ): void {
    if (!antiEntropy.isQuiet || this.#messagesAtLastTick !== this.#stateMessageCount) return
    if (memberList.liveCount === 0 || memberList.hasRecentChanges) return
    if (!liveness.isIdle || !requests.isIdle || !broadcast.isIdle) return
    this.#nextOtherWake = wake
    // Exchanges and dials of former members set no timer, so they must end the rest.
    this.#until = Math.min(wake, antiEntropy.nextExchange, formerMembers.nextDial)
  }

  exit(): void {
    this.#until = -Infinity
  }

  /** A full tick ends the rest, and does the work of all messages so far. */
  onFullTick(): void {
    this.exit()
    this.#messagesAtLastTick = this.#stateMessageCount
  }

  /** Number of received messages that can bring state. Any part may have work after one. */
  get #stateMessageCount(): number {
    const { news, repair } = this.#inbox.received
    return news.messages + repair.messages
  }
}
