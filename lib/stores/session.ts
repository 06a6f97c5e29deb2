import type { ServerResponse } from 'node:http'
import { refuse } from '../common/arguments.js'
import { OptionReader } from '../common/options.js'
import { checkDuration } from '../common/time/times.js'
import type { Store } from '../queue/stores/store.js'
import { checkStore } from './check.js'

/** Options of {@link sessionStore}. */
export interface SessionStoreOptions {
  /** How long a session stays after its last request if its cookie has no `maxAge`, milliseconds; default one day. */
  lifetimeMS?: number | undefined
}

interface Session {
  /** Only a session of express-session has this; a plain object of the user lacks it. */
  readonly req?: { readonly res?: Partial<ServerResponse> }
  readonly cookie?: { readonly expires?: Date | string | false | null }
}

type Callback<T> = (error: unknown, result?: T) => void

/** The base class that express-session exports. */
type BaseStore = new () => { createSession(request: unknown, data: unknown): Session }

const outdated = new Error('another request has given the session a longer lifetime')

const sessionOptions = new OptionReader<SessionStoreOptions>(['lifetimeMS'])

/**
 * A store for express-session. A request that is under way during a logout does not bring the session back, even if it
 * saves it. The values in the store are JSON texts, by session id.
 *
 * ```ts
 * app.use(session({ store: sessionStore(session, queue.store('sessions')), secret }))
 * ```
 *
 * @param session the package express-session, whose class `Store` the result extends
 * @throws TelepathineError `ERR_OPTION`
 */
export function sessionStore<Base>(
  session: { readonly Store: abstract new () => Base },
  store: Store,
  options: SessionStoreOptions = {},
): Base {
  if (typeof session?.Store !== 'function') {
    throw refuse('the first argument of sessionStore', session, 'the package express-session')
  }
  const texts = checkStore<string>('sessionStore', store)
  const { lifetimeMS = 86_400_000 } = sessionOptions.read(options)
  if (checkDuration('lifetimeMS', lifetimeMS, 'ERR_OPTION') === 0) throw refuse('lifetimeMS', 0, 'above 0')
  /** The sessions that were loaded or saved. If the store lacks such a session, it has ended and must not be saved. */
  const stored = new WeakMap<Session, { readonly id: unknown; readonly expires: string }>()
  const remember = (data: Session, id: unknown) => stored.set(data, { id, expires: expiresOf(data) })

  const expiryOf = ({ cookie }: Session): number =>
    // A past expiry counts as now, because a cookie that expires in 1970 is a common way to end a session.
    cookie?.expires ? Math.max(new Date(cookie.expires).getTime(), Date.now()) : Date.now() + lifetimeMS
  const read = async (id: string): Promise<Session | null> => JSON.parse((await texts.get(id)) ?? 'null') as Session
  const ids = async (): Promise<string[]> => {
    const all: string[] = []
    for await (const id of texts.keys()) all.push(id)
    return all
  }

  class TelepathineSessionStore extends (session.Store as unknown as BaseStore) {
    override createSession(request: { readonly sessionID?: string }, data: unknown): Session {
      const loaded = super.createSession(request, data)
      remember(loaded, request.sessionID)
      return loaded
    }

    get(id: string, done: Callback<Session | null>): void {
      answer(done, () => read(id))
    }

    set(id: string, data: Session, done?: Callback<void>): void {
      answer(done, async () => {
        const [text, expiresAt] = [JSON.stringify(data), expiryOf(data)]
        const isStored = stored.get(data)?.id === id
        // express-session sends the headers during the save. They are held back, or a client could follow a redirect
        // before its session is stored.
        const response = data.req?.res
        if (response?.writableEnded === false) response.cork?.()
        try {
          await (isStored ? texts.update(id, (old) => old && text, expiresAt) : texts.set(id, text, expiresAt))
        } finally {
          if (response?.writableEnded === false) response.uncork?.()
        }
        if (data.req !== undefined) remember(data, id)
      })
    }

    touch(id: string, data: Session, done?: Callback<void>): void {
      const renew = (old?: string): string | undefined => {
        if (old === undefined) return undefined
        const present = JSON.parse(old) as Session
        // Throws to keep a newer, longer lifetime. Even an update that returned the old value would replace it.
        if (expiresOf(present) !== stored.get(data)?.expires && expiryOf(present) > expiryOf(data)) throw outdated
        return JSON.stringify({ ...present, cookie: data.cookie })
      }
      answer(done, async () => {
        await texts.update(id, renew, expiryOf(data)).catch((error: unknown) => {
          if (error !== outdated) throw error
        })
      })
    }

    destroy(id: string, done?: Callback<void>): void {
      answer(done, async () => void (await texts.delete(id)))
    }

    clear(done?: Callback<void>): void {
      answer(done, () => texts.clear())
    }

    length(done: Callback<number>): void {
      answer(done, async () => (await ids()).length)
    }

    /** By id, as the `MemoryStore` of express-session returns them. */
    all(done: Callback<Record<string, Session | null>>): void {
      answer(done, async () => {
        const entries = await Promise.all((await ids()).map(async (id) => [id, await read(id)] as const))
        return Object.fromEntries(entries.filter(([, data]) => data !== null))
      })
    }
  }
  return new TelepathineSessionStore() as Base
}

function expiresOf({ cookie }: Session): string {
  return JSON.stringify(cookie?.expires ?? null)
}

/** The callback runs outside the promise, so that an error in it is not taken for a failure of the store. */
function answer<T>(done: Callback<T> | undefined, act: () => Promise<T>): void {
  act().then(
    (result) => done && process.nextTick(done, null, result),
    (error: unknown) => done && process.nextTick(done, error),
  )
}
