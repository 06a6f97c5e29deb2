import type { Member } from '../membership/member.js'
import type { Arc } from '../membership/ring.js'

/** Bounds on the broadcasts that are kept. A port refuses a connection within a few round trips. */
const retentionMs = 1_000
const maxRetained = 64
const maxBodyBytes = 8 << 10

/** A broadcast without its header, and the arcs that it was sent to. */
export interface SentBroadcast {
  readonly body: Uint8Array
  readonly ring: 0 | 1
  readonly arcs: readonly Arc[]
}

/**
 * Keeps the latest small broadcasts that took connections. These have no second ring, so a relay that has crashed would
 * lose one for its whole arc.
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

  /** Releases the broadcasts that have arrived by now. The time of each counts from the first call after `keep`. */
  expire(now: number): void {
    for (const retained of this.#retained) retained.at ??= now
    while ((this.#retained[0]?.at ?? Infinity) <= now - retentionMs) this.#retained.shift()
  }

  /** The broadcasts that a member had to relay lately, each with the end of its arc. */
  getSentVia(relay: Member): { body: Uint8Array; ring: 0 | 1; until: number }[] {
    return this.#retained.flatMap(({ sent: { body, ring, arcs } }) =>
      arcs.filter(({ head }) => head === relay).map(({ until }) => ({ body, ring, until })),
    )
  }
}
