/** Decides whether renewing a session is worth a write, and whether it would undo another request's change. */

/** A session's expiry time and cookie settings. */
export interface SessionExpiry {
  /** When the session expires, in Unix milliseconds, or NaN if that is unknown. */
  readonly endsAt: number
  /** The cookie's `expires` in Unix milliseconds, or 0 if it has none. */
  readonly cookieEndsAt: number
  /** The cookie's `originalMaxAge`, or 0 if it has none. */
  readonly maxAgeMs: number
  /** The cookie's other attributes, as JSON. */
  readonly attributes: string
}

const maxSkippedRenewalRatio = 0.01
const maxSkippedRenewalMs = 60_000
/**
 * Differences in `originalMaxAge` below this are ignored. express-session recomputes it from two clock readings, so it
 * can drift slightly without a real change.
 */
const maxAgeToleranceMs = 100

export function toSessionExpiry(cookie: unknown, endsAt: number): SessionExpiry {
  const { expires, originalMaxAge, ...others } = JSON.parse(JSON.stringify(cookie ?? {})) as Record<string, unknown>
  return {
    endsAt,
    cookieEndsAt: new Date(expires as string).getTime() || 0,
    maxAgeMs: Number(originalMaxAge) || 0,
    attributes: JSON.stringify([Boolean(expires), others]),
  }
}

/**
 * Whether `next` extends the stored session's expiry by so little that the write can be skipped. A change to an earlier
 * expiry is never skipped, so no session expires late.
 */
export function isNegligibleRenewal(stored: SessionExpiry, next: SessionExpiry, now: number): boolean {
  if (!hasSameCookie(stored, next)) return false
  if (next.endsAt <= stored.endsAt) return next.endsAt === stored.endsAt
  return next.endsAt - stored.endsAt < Math.min((next.endsAt - now) * maxSkippedRenewalRatio, maxSkippedRenewalMs)
}

/**
 * Whether renewing a session would undo another request's change. That is the case if this request left its cookie
 * unchanged, while another request has since saved a later expiry or a different cookie.
 */
export function isStaleRenewal(loaded: SessionExpiry, stored: SessionExpiry, next: SessionExpiry): boolean {
  if (stored.endsAt === loaded.endsAt || !hasSameCookie(loaded, next)) return false
  return stored.endsAt > next.endsAt || !hasSameCookie(stored, next)
}

/**
 * Whether a save must keep the stored cookie and expiry, because the caller left its own cookie unchanged, while
 * another request has since renewed or changed the stored one.
 *
 * @param isFromRequest whether express-session manages the cookie. It changes `expires` on every renewal, and reflects
 *   a deliberate change in `originalMaxAge`. In a plain object, any change to `expires` is deliberate.
 */
export function hasOutdatedCookie(
  loaded: SessionExpiry,
  stored: SessionExpiry,
  next: SessionExpiry,
  isFromRequest: boolean,
): boolean {
  if (!hasSameCookie(loaded, next) || (!isFromRequest && next.cookieEndsAt !== loaded.cookieEndsAt)) return false
  return stored.cookieEndsAt > next.cookieEndsAt || !hasSameCookie(stored, loaded)
}

function hasSameCookie(one: SessionExpiry, other: SessionExpiry): boolean {
  return one.attributes === other.attributes && Math.abs(one.maxAgeMs - other.maxAgeMs) < maxAgeToleranceMs
}
