import type { Member } from '../membership/member.js'
import type { Arc } from '../membership/ring.js'

/**
 * Limits on how long broadcasts are retained, how many, and how large each can be. A second is enough, because a
 * crashed relay's port refuses connections within a few round trips.
 */
const retentionMs = 1_000
const maxRetained = 64
const maxBodyBytes = 8 << 10

/** A broadcast without its header, and the ring segments (arcs) that it was sent to. */
export interface SentBroadcast {
  readonly body: Uint8Array
  readonly ring: 0 | 1
  readonly arcs: readonly Arc[]
}

/**
 * Retains recent small broadcasts that were sent over connections, so that they can be resent if a relay crashes. Such
 * a broadcast has no redundant second copy, so all members behind that relay would otherwise miss it.
 */
export class RebroadcastBuffer {
  readonly #retained: { readonly sent: SentBroadcast; at?: number }[] = []

  get isEmpty(): boolean {
    return this.#retained.length === 0
  }

  add(sent: SentBroadcast): void {
    if (sent.body.length > maxBodyBytes) return
    if (this.#retained.push({ sent }) > maxRetained) this.#retained.shift()
  }

  /**
   * Releases the broadcasts that are older than `retentionMs`. A broadcast's age is measured from the first `expire`
   * call after it was added.
   */
  expire(now: number): void {
    for (const retained of this.#retained) retained.at ??= now
    while ((this.#retained[0]?.at ?? Infinity) <= now - retentionMs) this.#retained.shift()
  }

  /**
   * Returns the broadcasts that a member was recently asked to relay, each with the ring position at which relaying
   * stops.
   */
  getSentVia(relay: Member): { body: Uint8Array; ring: 0 | 1; until: number }[] {
    return this.#retained.flatMap(({ sent: { body, ring, arcs } }) =>
      arcs.filter(({ head }) => head === relay).map(({ until }) => ({ body, ring, until })),
    )
  }
}
