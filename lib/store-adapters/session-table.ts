import type { Clock } from '../common/time/clock.js'
import type { ItemValue } from '../queue/engine.js'
import { isKey } from '../queue/stores/limits.js'
import { cachedItemSymbol, type Store } from '../queue/stores/store.js'
import type { CorkableResponse } from './cork-response.js'
import {
  hasOutdatedCookie,
  isStaleRenewal,
  isNegligibleRenewal,
  type SessionExpiry,
  toSessionExpiry,
} from './session-expiry.js'
import { fromSystemTime, getStoreClock } from './store-clock.js'

export interface WebSession {
  /** Present only on a session object created by express-session, and not on a plain object passed by the user. */
  readonly req?: { readonly res?: CorkableResponse }
  readonly cookie?: { readonly expires?: Date | string | false | null }
}

/** A session's stored state when it was last read or written. `item` is available only after a read. */
interface KnownSession {
  readonly id: unknown
  readonly expiry: SessionExpiry
  readonly item?: ItemValue | undefined
}

/** Thrown to abort an update without writing. */
const skipWriteError = new Error('the stored session is unchanged')

/** Stores express-session's sessions as JSON strings. */
export class SessionTable {
  readonly #store: Store<string>
  readonly #lifetimeMs: number
  readonly #clock: Clock
  /** Keyed by both the session and its cookie, which identifies a copy such as `{ ...session, lastSeen }`. */
  readonly #knownSessions = new WeakMap<object, KnownSession>()
  /** The most recent in-flight save or deletion for each session ID. */
  readonly #pendingWrites = new Map<string, Promise<unknown>>()

  constructor(store: Store<string>, lifetimeMs: number) {
    this.#store = store
    this.#clock = getStoreClock(store)
    this.#lifetimeMs = lifetimeMs
  }

  async get(id: string): Promise<WebSession | null> {
    if (!isKey(id)) return null
    // A user's wrapper around a store may have only the public methods, and so lack `getWithItem`.
    const [text, item] = (await this.#store.getWithItem?.(id)) ?? [await this.#store.get(id)]
    const data = JSON.parse(text ?? 'null') as WebSession | null
    if (data !== null)
      this.#remember(data, { id, expiry: toSessionExpiry(data.cookie, item?.expiresAt ?? Number.NaN), item })
    return data
  }

  /** Records that express-session has created `session` from `data`, which {@link SessionTable.get} returned. */
  recordLoaded(id: unknown, data: WebSession, session: WebSession): void {
    const { expiry, item } = this.#getKnownSession(id, data) ?? {}
    this.#remember(session, {
      id,
      expiry: toSessionExpiry(session.cookie, expiry?.endsAt ?? Number.NaN),
      item,
    })
  }

  async set(id: string, data: WebSession): Promise<void> {
    const [text, next] = [JSON.stringify(data), this.#nextExpiry(data)]
    // If the caller has already loaded or saved the session, update it only if it still exists. A session that is
    // missing from the store has been destroyed or has expired, and must not be recreated.
    if (this.#getKnownSession(id, data) !== undefined)
      return this.#trackWrite(id, this.#updateExistingSession(id, data, next, text))
    await this.#trackWrite(id, this.#store.set(id, text, next.endsAt))
    if (data.req !== undefined) this.#remember(data, { id, expiry: next })
  }

  async touch(id: string, data: WebSession): Promise<void> {
    if (!isKey(id)) return
    const [known, next] = [this.#getKnownSession(id, data)?.expiry, this.#nextExpiry(data)]
    // Skip a renewal that would barely extend the expiry, unless a write for this session is in flight. The response
    // ends when `touch` completes, so `touch` must wait for any earlier save that the application didn't await.
    if (known !== undefined && isNegligibleRenewal(known, next, this.#clock.wall()) && !this.#pendingWrites.has(id))
      return
    await this.#updateExistingSession(id, data, next)
  }

  async destroy(id: string): Promise<void> {
    if (isKey(id)) await this.#trackWrite(id, this.#store.delete(id))
  }

  async ids(): Promise<string[]> {
    const ids: string[] = []
    for await (const id of this.#store.keys()) ids.push(id)
    return ids
  }

  /**
   * Replaces a stored session with `text`, or only its cookie if `text` is omitted. Neither undoes another request's
   * change to the cookie, and a write that would only barely extend the expiry is skipped.
   */
  async #updateExistingSession(id: string, data: WebSession, next: SessionExpiry, text?: string): Promise<void> {
    const cookie: unknown = data.cookie && JSON.parse(JSON.stringify(data.cookie))
    const { expiry: loaded, item } = this.#getKnownSession(id, data) ?? {}
    const isFromRequest = data.req !== undefined
    let stored: WebSession = {}
    let renewed = ''
    let keepsCookie = false
    const change = (old: string | undefined): string | undefined => {
      if (old === undefined) return undefined
      stored = JSON.parse(old) as WebSession
      renewed = JSON.stringify({ ...stored, cookie })
      if (text === undefined) return renewed
      const current = toSessionExpiry(stored.cookie, Number.NaN)
      keepsCookie = loaded !== undefined && hasOutdatedCookie(loaded, current, next, isFromRequest)
      return keepsCookie ? JSON.stringify({ ...(JSON.parse(text) as WebSession), cookie: stored.cookie }) : text
    }
    const canSkip = (current: SessionExpiry): boolean =>
      isNegligibleRenewal(current, next, this.#clock.wall()) ||
      (text === undefined && loaded !== undefined && isStaleRenewal(loaded, current, next))
    // When saving a session, reuse the item that was read earlier, which avoids a read. When only renewing its expiry,
    // reread the session, because a concurrent request has often renewed it already.
    change[cachedItemSymbol] = text === undefined ? undefined : item
    try {
      await this.#store.update(id, change, (endsAt = Number.NaN) => {
        if (keepsCookie) return endsAt
        if ((text ?? renewed) === renewed && canSkip(toSessionExpiry(stored.cookie, endsAt))) throw skipWriteError
        return next.endsAt
      })
      if (loaded !== undefined) this.#remember(data, { id, expiry: next })
    } catch (error) {
      if (error !== skipWriteError) throw error
    }
  }

  async #trackWrite(id: string, write: Promise<unknown>): Promise<void> {
    this.#pendingWrites.set(id, write)
    await write.finally(() => this.#pendingWrites.get(id) === write && this.#pendingWrites.delete(id))
  }

  #remember(data: WebSession, known: KnownSession): void {
    this.#knownSessions.set(data, known)
    if (typeof data.cookie === 'object' && data.cookie !== null) this.#knownSessions.set(data.cookie, known)
  }

  #getKnownSession(id: unknown, data: WebSession): KnownSession | undefined {
    const known = this.#knownSessions.get(data) ?? this.#knownSessions.get(data.cookie ?? data)
    return known?.id === id ? known : undefined
  }

  #nextExpiry({ cookie }: WebSession): SessionExpiry {
    const now = this.#clock.wall()
    if (!cookie?.expires) return toSessionExpiry(cookie, now + this.#lifetimeMs)
    // A past expiry is treated as now, because a cookie that expires in 1970 is a common way to end a session.
    return toSessionExpiry(cookie, Math.max(fromSystemTime(this.#clock, new Date(cookie.expires).getTime()), now))
  }
}
