import type { Components } from './components.js'
import type { Inbox } from './inbox.js'

/** The time in which an idle peer only sends heartbeats, and skips all else that a tick does. */
export class Rest {
  readonly #inbox: Inbox
  #until = -Infinity
  #wakeAfter = Infinity
  /** The value of `#messagesWithState` at the latest tick. */
  #tickedMessages = 0

  constructor(inbox: Inbox) {
    this.#inbox = inbox
  }

  /** Until then only heartbeats are due. */
  get until(): number {
    return this.#until
  }

  /** The first wake-up for anything else. */
  get wakeAfter(): number {
    return this.#wakeAfter
  }

  /** Begins a rest that ends by `wake`, unless work waits for whichever tick comes next. */
  beginIfIdle({ antiEntropy, broadcast, former, liveness, memberList, requests }: Components, wake: number): void {
    if (!antiEntropy.isQuiet || this.#tickedMessages !== this.#messagesWithState) return
    if (memberList.liveCount === 0 || memberList.hasRecentChanges) return
    if (!liveness.isCalm || !requests.isIdle || !broadcast.isIdle) return
    this.#wakeAfter = wake
    // Exchanges and dials of former members set no timer, so they must end the rest.
    this.#until = Math.min(wake, antiEntropy.nextExchange, former.nextDial)
  }

  end(): void {
    this.#until = -Infinity
  }

  /** A full tick ends the rest, and does the work of all messages so far. */
  ticked(): void {
    this.end()
    this.#tickedMessages = this.#messagesWithState
  }

  /** Number of received messages that can bring state. Any part may have work after one. */
  get #messagesWithState(): number {
    const { news, repair } = this.#inbox.received
    return news.messages + repair.messages
  }
}
