import { isKey } from '../queue/stores/limits.js'
import type { Store } from '../queue/stores/store.js'
import type { HeldResponse } from './held-response.js'
import { isOutdated, isSlight, type SessionTerm, termOf } from './session-term.js'

export interface WebSession {
  /** Only a session of express-session has this; a plain object of the user lacks it. */
  readonly req?: { readonly res?: HeldResponse }
  readonly cookie?: { readonly expires?: Date | string | false | null }
}

/** Ends an update without a write. */
const needless = new Error('the stored session stays as it is')

/** The sessions of express-session, as JSON texts in a store. */
export class SessionTable {
  readonly #texts: Store<string>
  readonly #lifetimeMs: number
  /** The term that each session had in the store when it was last read or written. */
  readonly #known = new WeakMap<WebSession, { readonly id: unknown; readonly term: SessionTerm }>()
  /** The latest save or removal of each id, while it is under way. */
  readonly #writes = new Map<string, Promise<unknown>>()

  constructor(texts: Store<string>, lifetimeMs: number) {
    this.#texts = texts
    this.#lifetimeMs = lifetimeMs
  }

  async get(id: string): Promise<WebSession | null> {
    if (!isKey(id)) return null
    // A user's wrapper around a store has only the public methods.
    const [text, endsAt = Number.NaN] = (await this.#texts.getWithExpiry?.(id)) ?? [await this.#texts.get(id)]
    const data = JSON.parse(text ?? 'null') as WebSession | null
    if (data !== null) this.#known.set(data, { id, term: termOf(data.cookie, endsAt) })
    return data
  }

  /** Records that express-session has made `session` from `data`, a result of {@link SessionTable.get}. */
  loaded(id: unknown, data: WebSession, session: WebSession): void {
    this.#known.set(session, { id, term: termOf(session.cookie, this.#knownTerm(id, data)?.endsAt ?? Number.NaN) })
  }

  async set(id: string, data: WebSession): Promise<void> {
    const [text, next] = [JSON.stringify(data), this.#nextTerm(data)]
    const isOfRequest = data.req !== undefined
    // If the store lacks a session that a request has loaded or saved, the session has ended and must not return.
    if (isOfRequest && this.#knownTerm(id, data) !== undefined) {
      return this.#track(id, this.#replace(id, data, next, { text, isNeedless: (present) => isSlight(present, next) }))
    }
    await this.#track(id, this.#texts.set(id, text, next.endsAt))
    if (isOfRequest) this.#known.set(data, { id, term: next })
  }

  async touch(id: string, data: WebSession): Promise<void> {
    if (!isKey(id)) return
    const [known, next] = [this.#knownTerm(id, data), this.#nextTerm(data)]
    // The response ends after this call, which must therefore wait behind a save that had no callback.
    if (known !== undefined && isSlight(known, next) && !this.#writes.has(id)) return
    await this.#replace(id, data, next, {
      isNeedless: (present) => isSlight(present, next) || (known !== undefined && isOutdated(known, present, next)),
    })
  }

  async destroy(id: string): Promise<void> {
    if (isKey(id)) await this.#track(id, this.#texts.delete(id))
  }

  async ids(): Promise<string[]> {
    const ids: string[] = []
    for await (const id of this.#texts.keys()) ids.push(id)
    return ids
  }

  /**
   * Replaces a stored session by `text`; without one, only its cookie. `isNeedless` decides about a write that leaves
   * all but the cookie as it is.
   */
  async #replace(
    id: string,
    data: WebSession,
    next: SessionTerm,
    { text, isNeedless }: { readonly text?: string; readonly isNeedless: (present: SessionTerm) => boolean },
  ): Promise<void> {
    const cookie: unknown = data.cookie && JSON.parse(JSON.stringify(data.cookie))
    let present: WebSession = {}
    let renewed = ''
    const change = (old: string | undefined): string | undefined => {
      if (old === undefined) return undefined
      present = JSON.parse(old) as WebSession
      renewed = JSON.stringify({ ...present, cookie })
      return text ?? renewed
    }
    try {
      await this.#texts.update(id, change, (endsAt = Number.NaN) => {
        if ((text ?? renewed) === renewed && isNeedless(termOf(present.cookie, endsAt))) throw needless
        return next.endsAt
      })
      if (this.#knownTerm(id, data) !== undefined) this.#known.set(data, { id, term: next })
    } catch (error) {
      if (error !== needless) throw error
    }
  }

  async #track(id: string, write: Promise<unknown>): Promise<void> {
    this.#writes.set(id, write)
    await write.finally(() => this.#writes.get(id) === write && this.#writes.delete(id))
  }

  #knownTerm(id: unknown, data: WebSession): SessionTerm | undefined {
    const known = this.#known.get(data)
    return known?.id === id ? known?.term : undefined
  }

  #nextTerm({ cookie }: WebSession): SessionTerm {
    const now = Date.now()
    // A past expiry counts as now, because a cookie that expires in 1970 is a common way to end a session.
    return termOf(cookie, cookie?.expires ? Math.max(new Date(cookie.expires).getTime(), now) : now + this.#lifetimeMs)
  }
}
