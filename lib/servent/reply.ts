import { type InvokeCallback } from './invoking.js'
import { methodCodes } from './methods.js'
import type { Peer } from './peer.js'
import { snapshot } from './snapshot.js'

/** What a reply needs from the invocation. */
export interface ReplyParts {
  readonly id: string
  readonly method: string
  readonly params: readonly unknown[]
  readonly peer: Peer | undefined
  broadcast(method: string, params: readonly unknown[], callback?: InvokeCallback): number
  resolve(result: Record<string, unknown>): void
  reject(error: Error): void
}

/** The `this` of an invoked method, through which it answers. */
export class Reply {
  /** Identifies the invocation. The caller's callback receives it, too. */
  readonly id: string
  /** The name of the method. */
  readonly method: string
  /** Its parameters. */
  readonly params: readonly unknown[]
  /** The caller; undefined if it is not discovered yet. */
  readonly peer: Peer | undefined
  readonly #parts: ReplyParts
  readonly #result = new Map<string, unknown>()
  #isSent = false

  /** @internal */
  constructor(parts: ReplyParts) {
    this.id = parts.id
    this.method = parts.method
    this.params = parts.params
    this.peer = parts.peer
    this.#parts = parts
  }

  /** Sets a key of the result. */
  set(key: string, value: unknown): this {
    this.#result.set(key, value)
    return this
  }

  /** The same as {@link Reply.set}. */
  add(key: string, value: unknown): this {
    return this.set(key, value)
  }

  /** Returns a key of the result. */
  get(key: string): unknown {
    return this.#result.get(key)
  }

  /**
   * Sends the result: an object with all keys that were set.
   *
   * @throws Error if the answer was sent already
   */
  send(key?: string, value?: unknown): this {
    if (key !== undefined) this.set(key, value)
    this.#markSent()
    this.#parts.resolve(snapshot(Object.fromEntries(this.#result)))
    return this
  }

  /** The same as {@link Reply.send}. */
  end(key?: string, value?: unknown): this {
    return this.send(key, value)
  }

  /**
   * Sends an error instead of a result.
   *
   * @throws Error if the answer was sent already
   */
  error(message: string, code: string | number = 1_000): this {
    this.#markSent()
    this.#parts.reject(Object.assign(new Error(message), { code }))
    return this
  }

  /** Invokes a method of all peers of this servent; see {@link Servent.broadcastInvoke}. */
  broadcast(method: string, params: readonly unknown[] = [], callback?: InvokeCallback): this {
    this.#parts.broadcast(method, params, callback)
    return this
  }

  /** @internal Answers with an exception of the method. Returns false if the answer was sent already. */
  fail(thrown: unknown): boolean {
    if (this.#isSent) return false
    const code = (thrown as { code?: unknown } | null)?.code
    const known = typeof code === 'string' || typeof code === 'number' ? code : methodCodes.internal
    this.error(thrown instanceof Error ? thrown.message : String(thrown), known)
    return true
  }

  #markSent(): void {
    if (this.#isSent) throw new Error('should not sent twice.')
    this.#isSent = true
  }
}
