/**
 * The key that tells other peers when a peer started, without comparing clocks. It has a fixed TTL that is measured
 * from the peer's start. Because TTLs are sent as the time remaining, a reader can compute the peer's age, minus the
 * transit time. A peer writes this key only when something depends on it.
 */
export const startTimeKey = '\0vstart'

/** The TTL of `startTimeKey`, about 35 years. */
export const startTimeTtlMs = 2 ** 40
