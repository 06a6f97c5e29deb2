import { invalidArgument } from '../common/arguments.js'
import { OptionReader } from '../common/options.js'
import { checkDuration } from '../common/time/times.js'
import type { Store } from '../queue/stores/store.js'
import { checkStore } from './check.js'
import { corkUntilSaved } from './cork-response.js'
import { SessionTable, type WebSession } from './session-table.js'

/** Options for {@link sessionStore}. */
export interface SessionStoreOptions {
  /** The TTL for sessions whose cookie has no `maxAge`, in milliseconds since the last request. Default: one day. */
  lifetimeMS?: number | undefined
}

type Callback<T> = (error: unknown, result?: T) => void

/** The base class that express-session exports. */
type BaseStore = new () => { createSession(request: unknown, data: WebSession): WebSession }

const sessionOptions = new OptionReader<SessionStoreOptions>({ lifetimeMS: checkLifetime })

/**
 * Creates an express-session store. Sessions are stored as JSON strings, keyed by session ID. A request that is in
 * flight during a logout can't bring the session back, even if it saves the session.
 *
 * ```ts
 * app.use(session({ store: sessionStore(session, queue.store('sessions')), secret }))
 * ```
 *
 * @param session The express-session module. The returned store extends its `Store` class.
 * @throws A `TelepathineError` with code `ERR_OPTION`.
 */
export function sessionStore<Base>(
  session: { readonly Store: abstract new () => Base },
  store: Store,
  options: SessionStoreOptions = {},
): Base {
  if (typeof session?.Store !== 'function') {
    throw invalidArgument('the first argument of sessionStore', session, 'the express-session package')
  }
  const texts = checkStore<string>('sessionStore', store)
  const { lifetimeMS = 86_400_000 } = sessionOptions.read(options)
  const sessions = new SessionTable(texts, lifetimeMS)

  class TelepathineSessionStore extends (session.Store as unknown as BaseStore) {
    override createSession(request: { readonly sessionID?: string }, data: WebSession): WebSession {
      const created = super.createSession(request, data)
      sessions.recordLoaded(request.sessionID, data, created)
      return created
    }

    get(id: string, done?: Callback<WebSession | null>) {
      return withCallback(done, () => sessions.get(id))
    }

    set(id: string, data: WebSession, done?: Callback<void>) {
      return withCallback(done, async () => corkUntilSaved(data.req?.res, sessions.set(id, data)))
    }

    touch(id: string, data: WebSession, done?: Callback<void>) {
      return withCallback(done, () => sessions.touch(id, data))
    }

    destroy(id: string, done?: Callback<void>) {
      return withCallback(done, () => sessions.destroy(id))
    }

    clear(done?: Callback<void>) {
      return withCallback(done, () => texts.clear())
    }

    ids(done?: Callback<string[]>) {
      return withCallback(done, () => sessions.ids())
    }

    length(done?: Callback<number>) {
      return withCallback(done, async () => (await sessions.ids()).length)
    }

    /** Returns all sessions keyed by ID, like express-session's `MemoryStore`. */
    all(done?: Callback<Record<string, WebSession | null>>) {
      return withCallback(done, async () => {
        const ids = await sessions.ids()
        const entries = await Promise.all(ids.map(async (id) => [id, await sessions.get(id)] as const))
        return Object.fromEntries(entries.filter(([, data]) => data !== null))
      })
    }
  }
  return new TelepathineSessionStore() as Base
}

function checkLifetime(name: string, value: unknown): number {
  if (value === 0) throw invalidArgument(name, value, 'above 0')
  return checkDuration(name, value)
}

/**
 * Runs an operation and passes its outcome to a Node.js-style callback. The callback runs outside the promise chain, so
 * that an error in it isn't mistaken for a store failure. Without a callback, the promise is returned, as in
 * connect-redis, and its rejection is marked as handled.
 */
function withCallback<T>(done: Callback<T> | undefined, operation: () => Promise<T>): Promise<T> | undefined {
  const promise = operation()
  promise.then(
    (result) => done && process.nextTick(done, null, result),
    (error: unknown) => done && process.nextTick(done, error),
  )
  return done ? undefined : promise
}
