import type { ItemValue } from '../queue/engine.js'
import { isKey } from '../queue/stores/limits.js'
import { seenItem, type Store } from '../queue/stores/store.js'
import type { HeldResponse } from './held-response.js'
import { isOutdated, isSlight, type SessionTerm, termOf } from './session-term.js'

export interface WebSession {
  /** Only a session of express-session has this; a plain object of the user lacks it. */
  readonly req?: { readonly res?: HeldResponse }
  readonly cookie?: { readonly expires?: Date | string | false | null }
}

/** A session in the store, when it was last read or written. Only a read gives the item. */
interface KnownSession {
  readonly id: unknown
  readonly term: SessionTerm
  readonly item?: ItemValue | undefined
}

/** Ends an update without a write. */
const needless = new Error('the stored session is unchanged')

/** The sessions of express-session, as JSON texts in a store. */
export class SessionTable {
  readonly #texts: Store<string>
  readonly #lifetimeMs: number
  readonly #known = new WeakMap<WebSession, KnownSession>()
  /** The latest save or removal of each id, while it is under way. */
  readonly #writes = new Map<string, Promise<unknown>>()

  constructor(texts: Store<string>, lifetimeMs: number) {
    this.#texts = texts
    this.#lifetimeMs = lifetimeMs
  }

  async get(id: string): Promise<WebSession | null> {
    if (!isKey(id)) return null
    // A user's wrapper around a store has only the public methods.
    const [text, item] = (await this.#texts.getWithItem?.(id)) ?? [await this.#texts.get(id)]
    const data = JSON.parse(text ?? 'null') as WebSession | null
    if (data !== null) this.#known.set(data, { id, term: termOf(data.cookie, item?.expiresAt ?? Number.NaN), item })
    return data
  }

  /** Records that express-session has made `session` from `data`, a result of {@link SessionTable.get}. */
  loaded(id: unknown, data: WebSession, session: WebSession): void {
    const { term, item } = this.#knownAs(id, data) ?? {}
    this.#known.set(session, { id, term: termOf(session.cookie, term?.endsAt ?? Number.NaN), item })
  }

  async set(id: string, data: WebSession): Promise<void> {
    const [text, next] = [JSON.stringify(data), this.#nextTerm(data)]
    const isOfRequest = data.req !== undefined
    // If the store lacks a session that a request has loaded or saved, the session has ended and must not return.
    if (isOfRequest && this.#knownAs(id, data) !== undefined) {
      return this.#track(id, this.#replace(id, data, next, { text, isNeedless: (present) => isSlight(present, next) }))
    }
    await this.#track(id, this.#texts.set(id, text, next.endsAt))
    if (isOfRequest) this.#known.set(data, { id, term: next })
  }

  async touch(id: string, data: WebSession): Promise<void> {
    if (!isKey(id)) return
    const [known, next] = [this.#knownAs(id, data)?.term, this.#nextTerm(data)]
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
    // A renewal reads first, because a parallel request has often renewed the session already.
    change[seenItem] = text === undefined ? undefined : this.#knownAs(id, data)?.item
    try {
      await this.#texts.update(id, change, (endsAt = Number.NaN) => {
        if ((text ?? renewed) === renewed && isNeedless(termOf(present.cookie, endsAt))) throw needless
        return next.endsAt
      })
      if (this.#knownAs(id, data) !== undefined) this.#known.set(data, { id, term: next })
    } catch (error) {
      if (error !== needless) throw error
    }
  }

  async #track(id: string, write: Promise<unknown>): Promise<void> {
    this.#writes.set(id, write)
    await write.finally(() => this.#writes.get(id) === write && this.#writes.delete(id))
  }

  #knownAs(id: unknown, data: WebSession): KnownSession | undefined {
    const known = this.#known.get(data)
    return known?.id === id ? known : undefined
  }

  #nextTerm({ cookie }: WebSession): SessionTerm {
    const now = Date.now()
    // A past expiry counts as now, because a cookie that expires in 1970 is a common way to end a session.
    return termOf(cookie, cookie?.expires ? Math.max(new Date(cookie.expires).getTime(), now) : now + this.#lifetimeMs)
  }
}
