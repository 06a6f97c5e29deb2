/** Decides whether the renewal of a session is worth a write. */

/** The cookie of a session, and when the session ends. */
export interface SessionTerm {
  /** Unix milliseconds; NaN if unknown. */
  readonly endsAt: number
  /** The cookie's `originalMaxAge`; 0 without one. */
  readonly maxAgeMs: number
  /** The cookie's other attributes, as JSON. */
  readonly attributes: string
}

const skippedShare = 0.01
const skippedMaxMs = 60_000
/** express-session derives `originalMaxAge` anew from two readings of the clock, so the value drifts by itself. */
const driftMs = 100

export function termOf(cookie: unknown, endsAt: number): SessionTerm {
  const { expires, originalMaxAge, ...others } = JSON.parse(JSON.stringify(cookie ?? {})) as Record<string, unknown>
  return { endsAt, maxAgeMs: Number(originalMaxAge) || 0, attributes: JSON.stringify([Boolean(expires), others]) }
}

/** Whether `next` only extends `present` by a little. An earlier end always counts, so no session ends late. */
export function isSlight(present: SessionTerm, next: SessionTerm): boolean {
  if (!hasSameCookie(present, next)) return false
  if (next.endsAt <= present.endsAt) return next.endsAt === present.endsAt
  return next.endsAt - present.endsAt < Math.min((next.endsAt - Date.now()) * skippedShare, skippedMaxMs)
}

/** Whether a request that left its cookie as loaded would undo a later end or a new cookie of another request. */
export function isOutdated(loaded: SessionTerm, present: SessionTerm, next: SessionTerm): boolean {
  if (present.endsAt === loaded.endsAt || !hasSameCookie(loaded, next)) return false
  return present.endsAt > next.endsAt || !hasSameCookie(present, next)
}

function hasSameCookie(one: SessionTerm, other: SessionTerm): boolean {
  return one.attributes === other.attributes && Math.abs(one.maxAgeMs - other.maxAgeMs) < driftMs
}
