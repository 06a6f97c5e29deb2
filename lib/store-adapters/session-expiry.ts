/** Decides whether the renewal of a session is worth a write. */

/** The cookie of a session, and when the session ends. */
export interface SessionExpiry {
  /** Unix milliseconds; NaN if unknown. */
  readonly endsAt: number
  /** The cookie's `originalMaxAge`; 0 without one. */
  readonly maxAgeMs: number
  /** The cookie's other attributes, as JSON. */
  readonly attributes: string
}

const maxSkippedRatio = 0.01
const maxSkippedMs = 60_000
/** express-session derives `originalMaxAge` anew from two readings of the clock, so the value drifts by itself. */
const maxAgeToleranceMs = 100

export function toSessionExpiry(cookie: unknown, endsAt: number): SessionExpiry {
  const { expires, originalMaxAge, ...others } = JSON.parse(JSON.stringify(cookie ?? {})) as Record<string, unknown>
  return { endsAt, maxAgeMs: Number(originalMaxAge) || 0, attributes: JSON.stringify([Boolean(expires), others]) }
}

/** Whether `next` only extends `present` by a little. An earlier end always counts, so no session ends late. */
export function isNegligibleRenewal(stored: SessionExpiry, next: SessionExpiry): boolean {
  if (!hasSameCookie(stored, next)) return false
  if (next.endsAt <= stored.endsAt) return next.endsAt === stored.endsAt
  return next.endsAt - stored.endsAt < Math.min((next.endsAt - Date.now()) * maxSkippedRatio, maxSkippedMs)
}

/** Whether a request that left its cookie as loaded would undo a later end or a new cookie of another request. */
export function isStaleRenewal(loaded: SessionExpiry, stored: SessionExpiry, next: SessionExpiry): boolean {
  if (stored.endsAt === loaded.endsAt || !hasSameCookie(loaded, next)) return false
  return stored.endsAt > next.endsAt || !hasSameCookie(stored, next)
}

function hasSameCookie(one: SessionExpiry, other: SessionExpiry): boolean {
  return one.attributes === other.attributes && Math.abs(one.maxAgeMs - other.maxAgeMs) < maxAgeToleranceMs
}
