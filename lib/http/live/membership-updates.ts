import { dropOldest } from '../../common/pure/bounded.js'
import type { Clock } from '../../common/time/clock.js'
import { membershipMessageTtlMs } from '../../gossip/membership/membership-entry.js'
import type { MembershipMessage, PeerView } from '../../gossip/views.js'
import type { MembershipUpdateRow } from './protocol.js'

/** Tolerance for the time of a message, which is calculated anew for each update. Beyond, the clock was set. */
const toleranceMs = 2_000
/** The most rows that are kept after their message has disappeared from the logs. */
export const maxOrphans = 2_000

const verdictOrder = { suspect: 0, dead: 1, alive: 2 }

export interface MembershipUpdatesDeps {
  readonly clock: Pick<Clock, 'now' | 'wall'>
  readonly view: { peer(name: string): Pick<PeerView, 'incarnation' | 'beat'> | undefined }
}

/** The latest message of an observer about a peer. */
interface LatestMessage {
  readonly message: MembershipMessage
  /** On the monotonic clock. */
  readonly expiresAt: number
}

/** The messages about membership of the last minute: as rows of a table, and as news. */
export class MembershipUpdates {
  /** One for each observer and peer, with the latest message at the last update. */
  rows: readonly MembershipUpdateRow[] = []
  readonly #deps: MembershipUpdatesDeps
  /** By id. A message stays known without its log, because a forgotten peer that returns brings it again. */
  readonly #known = new Map<string, { at: number; lastSeenAt: number }>()
  /** What the logs held at the last update, by the key of the row. */
  #inLogs = new Map<string, LatestMessage>()
  /** Messages that have outlived their log, because their sender has restarted or was forgotten. */
  readonly #orphans = new Map<string, LatestMessage>()

  constructor(deps: MembershipUpdatesDeps) {
    this.#deps = deps
  }

  /** Takes all messages that the peer holds. Returns the new ones; those about one peer in the order of its life. */
  update(messages: readonly MembershipMessage[]): MembershipMessage[] {
    const { clock } = this.#deps
    const [now, wall] = [clock.now(), clock.wall()]
    const newMessages = messages.filter(({ id }) => !this.#known.has(id))
    const inLogs = new Map<string, LatestMessage>()
    for (const message of messages) {
      const { id, by, about, at } = message
      const before = this.#known.get(id)?.at ?? at
      const stableAt = Math.abs(before - at) < toleranceMs ? before : at
      this.#known.set(id, { at: stableAt, lastSeenAt: now })
      const expiresAt = now + membershipMessageTtlMs - (wall - at)
      inLogs.set(`${by} ${about}`, { message: { ...message, at: stableAt }, expiresAt })
    }
    this.#updateOrphans(inLogs, now)
    this.#inLogs = inLogs
    this.rows = [
      ...Array.from(this.#orphans, ([key, { message }]) => toRow(key, message, this.#isUnrefuted(message))),
      ...Array.from(inLogs, ([key, { message }]) => toRow(key, message, message.stands)),
    ]
    for (const [id, { lastSeenAt }] of this.#known)
      if (now - lastSeenAt > membershipMessageTtlMs) this.#known.delete(id)
    // not by `at`: a message that waited in a socket looks younger than its refutation
    return newMessages.sort(
      (a, b) => a.incarnation - b.incarnation || a.beat - b.beat || verdictOrder[a.verdict] - verdictOrder[b.verdict],
    )
  }

  /** Frees all messages. */
  clear(): void {
    this.rows = []
    this.#known.clear()
    this.#inLogs.clear()
    this.#orphans.clear()
  }

  #updateOrphans(inLogs: ReadonlyMap<string, LatestMessage>, now: number): void {
    for (const [key, { expiresAt }] of this.#orphans) if (inLogs.has(key) || expiresAt <= now) this.#orphans.delete(key)
    for (const [key, latest] of this.#inLogs) {
      if (inLogs.has(key) || latest.expiresAt <= now) continue
      this.#orphans.set(key, latest)
      dropOldest(this.#orphans, maxOrphans)
    }
  }

  /** Applies the rule of {@link MembershipMessage.stands}, because the peer can still refute an orphaned message. */
  #isUnrefuted({ about, incarnation, beat }: MembershipMessage): boolean {
    const subject = this.#deps.view.peer(about)
    return subject?.incarnation === incarnation && subject.beat <= beat
  }
}

function toRow(key: string, { by, about, verdict, at }: MembershipMessage, stands: boolean): MembershipUpdateRow {
  return { key, by, about, verdict, at, stands }
}
