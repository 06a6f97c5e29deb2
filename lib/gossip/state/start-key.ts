/**
 * The key from which other peers read when a peer started, without comparing clocks. Its lifetime begins with the start
 * and has a fixed length. Lifetimes travel as the time that is left, so that gives the age, less the time on the way.
 * A peer writes the key only when something depends on it.
 */
export const startKey = '\0vstart'

/** About 35 years. */
export const startLifetimeMs = 2 ** 40
