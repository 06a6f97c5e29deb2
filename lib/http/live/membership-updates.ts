import { dropOldest } from '../../common/pure/bounded.js'
import type { Clock } from '../../common/time/clock.js'
import { membershipMessageTtlMs } from '../../gossip/membership/membership-entry.js'
import type { MembershipMessage, PeerView } from '../../gossip/views.js'
import type { MembershipUpdateRow } from './protocol.js'

/**
 * A membership message's timestamp is recomputed on every update and can vary slightly, so changes below this tolerance
 * are ignored. A larger change means that the system clock was adjusted.
 */
const timestampToleranceMs = 2_000
/** Maximum number of membership messages kept for display after their sender's log is gone. */
export const maxRetainedMessages = 2_000

const reportedStateOrder = { suspect: 0, dead: 1, alive: 2 }

export interface MembershipUpdatesDeps {
  readonly clock: Pick<Clock, 'now' | 'wall'>
  readonly view: { peer(name: string): Pick<PeerView, 'incarnation' | 'beat'> | undefined }
}

/** An observer's latest message about a peer. */
interface LatestMessage {
  readonly message: MembershipMessage
  /** The expiry time, on the monotonic clock. */
  readonly expiresAt: number
}

/**
 * Tracks the membership messages (suspicions, declarations of death and refutations) of the last minute. Provides them
 * as table rows, and detects which ones are new.
 */
export class MembershipUpdates {
  /** One row per pair of observer and observed peer, with the latest message as of the last update. */
  rows: readonly MembershipUpdateRow[] = []
  readonly #deps: MembershipUpdatesDeps
  /**
   * The messages already seen, by ID. An ID is remembered even after the sender's log is removed, because a forgotten
   * peer that rejoins delivers the same messages again.
   */
  readonly #seenMessages = new Map<string, { at: number; lastSeenAt: number }>()
  /** The messages that were in the peers' logs at the last update, by row key. */
  #messagesInLogs = new Map<string, LatestMessage>()
  /**
   * Messages that are kept for display although their sender's log is gone, because the sender restarted or was
   * forgotten.
   */
  readonly #retainedMessages = new Map<string, LatestMessage>()

  constructor(deps: MembershipUpdatesDeps) {
    this.#deps = deps
  }

  /**
   * Updates the rows from all messages that the peer currently has. Returns the new messages, sorted so that those
   * about the same peer are in causal order.
   */
  update(messages: readonly MembershipMessage[]): MembershipMessage[] {
    const { clock } = this.#deps
    const [now, wall] = [clock.now(), clock.wall()]
    const newMessages = messages.filter(({ id }) => !this.#seenMessages.has(id))
    const inLogs = new Map<string, LatestMessage>()
    for (const message of messages) {
      const { id, by, about, at } = message
      const before = this.#seenMessages.get(id)?.at ?? at
      const stableAt = Math.abs(before - at) < timestampToleranceMs ? before : at
      this.#seenMessages.set(id, { at: stableAt, lastSeenAt: now })
      const expiresAt = now + membershipMessageTtlMs - (wall - at)
      inLogs.set(`${by} ${about}`, { message: { ...message, at: stableAt }, expiresAt })
    }
    this.#updateRetainedMessages(inLogs, now)
    this.#messagesInLogs = inLogs
    this.rows = [
      ...Array.from(this.#retainedMessages, ([key, { message }]) => toRow(key, message, this.#isUnrefuted(message))),
      ...Array.from(inLogs, ([key, { message }]) => toRow(key, message, message.stands)),
    ]
    for (const [id, { lastSeenAt }] of this.#seenMessages)
      if (now - lastSeenAt > membershipMessageTtlMs) this.#seenMessages.delete(id)
    // Don't sort by the timestamp `at`, because a suspicion that was delayed in a socket can look newer than its
    // refutation.
    return newMessages.sort(
      (a, b) =>
        a.incarnation - b.incarnation ||
        a.beat - b.beat ||
        reportedStateOrder[a.verdict] - reportedStateOrder[b.verdict],
    )
  }

  /** Discards all messages. */
  clear(): void {
    this.rows = []
    this.#seenMessages.clear()
    this.#messagesInLogs.clear()
    this.#retainedMessages.clear()
  }

  #updateRetainedMessages(inLogs: ReadonlyMap<string, LatestMessage>, now: number): void {
    for (const [key, { expiresAt }] of this.#retainedMessages)
      if (inLogs.has(key) || expiresAt <= now) this.#retainedMessages.delete(key)
    for (const [key, latest] of this.#messagesInLogs) {
      if (inLogs.has(key) || latest.expiresAt <= now) continue
      this.#retainedMessages.set(key, latest)
      dropOldest(this.#retainedMessages, maxRetainedMessages)
    }
  }

  /**
   * Whether the state reported in a message still applies, which it does until the reported peer restarts or sends a
   * newer heartbeat. This recomputes {@link MembershipMessage.stands} for a message whose sender's log is gone, because
   * the message can still be refuted.
   */
  #isUnrefuted({ about, incarnation, beat }: MembershipMessage): boolean {
    const subject = this.#deps.view.peer(about)
    return subject?.incarnation === incarnation && subject.beat <= beat
  }
}

function toRow(key: string, { by, about, verdict, at }: MembershipMessage, stands: boolean): MembershipUpdateRow {
  return { key, by, about, verdict, at, stands }
}
