/**
 * The key from which other peers read when a peer started, without comparing clocks. Its lifetime begins with the start
 * and has a fixed length. Lifetimes travel as remaining time, from which a reader computes the peer's age, less the
 * transit time. A peer writes the key only when something depends on it.
 */
export const startTimeKey = '\0vstart'

/** About 35 years. */
export const startTimeTtlMs = 2 ** 40
