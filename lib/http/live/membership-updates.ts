import { dropOldest } from '../../common/pure/bounded.js'
import type { Clock } from '../../common/time/clock.js'
import { membershipEntryMs } from '../../gossip/membership/membership-entry.js'
import type { MembershipMessage, PeerView } from '../../gossip/views.js'
import type { MembershipUpdateRow } from './protocol.js'

/** Tolerance for the time of a message, which is calculated anew for each update. Beyond, the clock was set. */
const toleranceMs = 2_000
/** The most rows that are kept after their message has disappeared from the logs. */
export const orphansMax = 2_000

const ranks = { suspect: 0, dead: 1, alive: 2 }

export interface MembershipUpdatesDeps {
  readonly clock: Pick<Clock, 'now' | 'wall'>
  readonly view: { peer(name: string): Pick<PeerView, 'incarnation' | 'beat'> | undefined }
}

/** The latest message of an observer about a peer. */
interface Latest {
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
  readonly #known = new Map<string, { at: number; heldAt: number }>()
  /** What the logs held at the last update, by the key of the row. */
  #held = new Map<string, Latest>()
  /** Messages that have outlived their log, because their sender has restarted or was forgotten. */
  readonly #orphans = new Map<string, Latest>()

  constructor(deps: MembershipUpdatesDeps) {
    this.#deps = deps
  }

  /** Takes all messages that the peer holds. Returns the new ones; those about one peer in the order of its life. */
  update(messages: readonly MembershipMessage[]): MembershipMessage[] {
    const { clock } = this.#deps
    const [now, wall] = [clock.now(), clock.wall()]
    const news = messages.filter(({ id }) => !this.#known.has(id))
    const held = new Map<string, Latest>()
    for (const message of messages) {
      const { id, by, about, at } = message
      const before = this.#known.get(id)?.at ?? at
      const steadyAt = Math.abs(before - at) < toleranceMs ? before : at
      this.#known.set(id, { at: steadyAt, heldAt: now })
      const expiresAt = now + membershipEntryMs - (wall - at)
      held.set(`${by} ${about}`, { message: { ...message, at: steadyAt }, expiresAt })
    }
    this.#updateOrphans(held, now)
    this.#held = held
    this.rows = [
      ...Array.from(this.#orphans, ([key, { message }]) => rowOf(key, message, this.#stands(message))),
      ...Array.from(held, ([key, { message }]) => rowOf(key, message, message.stands)),
    ]
    for (const [id, { heldAt }] of this.#known) if (now - heldAt > membershipEntryMs) this.#known.delete(id)
    // not by `at`: a message that waited in a socket looks younger than its refutation
    return news.sort((a, b) => a.incarnation - b.incarnation || a.beat - b.beat || ranks[a.verdict] - ranks[b.verdict])
  }

  /** Frees all messages. */
  clear(): void {
    this.rows = []
    this.#known.clear()
    this.#held.clear()
    this.#orphans.clear()
  }

  #updateOrphans(held: ReadonlyMap<string, Latest>, now: number): void {
    for (const [key, { expiresAt }] of this.#orphans) if (held.has(key) || expiresAt <= now) this.#orphans.delete(key)
    for (const [key, latest] of this.#held) {
      if (held.has(key) || latest.expiresAt <= now) continue
      this.#orphans.set(key, latest)
      dropOldest(this.#orphans, orphansMax)
    }
  }

  /** Applies the rule of {@link MembershipMessage.stands}, because the peer can still refute an orphaned message. */
  #stands({ about, incarnation, beat }: MembershipMessage): boolean {
    const subject = this.#deps.view.peer(about)
    return subject?.incarnation === incarnation && subject.beat <= beat
  }
}

function rowOf(key: string, { by, about, verdict, at }: MembershipMessage, stands: boolean): MembershipUpdateRow {
  return { key, by, about, verdict, at, stands }
}
