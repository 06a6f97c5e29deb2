/** Another servent, and the reply to its invocation of a method. Each of the two leads to the other. */
import { EventEmitter } from 'node:events'
import { methodCodes, Methods, type MethodTable } from './methods.js'
import { snapshot } from './snapshot.js'

/** A method that other servents can invoke. It answers through `this`: `this.set('key', value).send()`. */
export type Method = (this: Reply, ...params: never[]) => unknown

/** Receives the result or error of an invocation, once. `id` identifies the invocation. */
export type InvokeCallback<R = Record<string, unknown>> = (
  error: Error | null,
  result: R | undefined,
  id: string,
) => unknown

/** Invokes a method of a peer; see {@link Peer.invoke}. */
export type Invoke = (
  peer: Peer,
  method: string,
  params: readonly unknown[],
  callback: InvokeCallback | undefined,
) => Promise<unknown>

/** What a peer needs from its servent. */
export interface PeerParts {
  emit(peer: Peer, event: string, args: readonly unknown[]): boolean
  invoke: Invoke
  remove(peer: Peer): void
}

/**
 * Another servent; see {@link Servent.peers}. Events emitted on it are sent to that servent.
 *
 * Locally it emits `end` when the servent has left, died or was removed. It emits `error` with an
 * {@link UndeliveredError} when events for it may be lost, also after `end`. Without a listener, the error is emitted
 * by the local servent.
 */
export class Peer extends EventEmitter {
  /** The {@link Servent.id} of that servent. Changes with each of its starts. */
  readonly id: string
  /** Its name in the cluster: `127.0.0.1:8888`. */
  readonly name: string
  /** The host on which it listens. */
  readonly host: string
  /** The port on which it listens. */
  readonly port: number
  /** @internal Methods exposed to this peer alone. */
  readonly methods = new Methods<Method>()
  readonly #parts: PeerParts

  /** @internal */
  constructor(id: string, name: string, { host, port }: { host: string; port: number }, parts: PeerParts) {
    super()
    this.id = id
    this.name = name
    this.host = host
    this.port = port
    this.#parts = parts
  }

  /**
   * Emits an event on that servent: `servent.on(event, (peer, ...args) => …)`, with this servent as `peer`. Events
   * arrive in order, each at most once. Local listeners are not called.
   *
   * @returns false if the event is not sent, because the peer is gone or its queue is full
   * @throws TelepathineError `ERR_KEY` for an empty name or one of {@link ServentEvents}, `ERR_VALUE` and
   * `ERR_TOO_LARGE` for arguments that cannot be sent
   */
  override emit(event: string | symbol, ...args: unknown[]): boolean {
    if (event === 'newListener' || event === 'removeListener') return super.emit(event, ...args)
    return this.#parts.emit(this, event as string, args)
  }

  /**
   * Invokes a method that the servent has exposed; the method `list` returns all names. With a callback, it is called
   * once with `(error, result, id)`, and the promise does not reject.
   *
   * Errors are a {@link MethodError}, with code 32601 for an unknown method, or a `CallError`: `ERR_PEER_LOST` or
   * `ERR_NO_WORKER` if the servent is gone, `ERR_TIMEOUT` after 30 s without an answer, and `ERR_VALUE` for parameters
   * that cannot be sent.
   */
  invoke<R = Record<string, unknown>>(
    method: string,
    params: readonly unknown[] = [],
    callback?: InvokeCallback<R>,
  ): Promise<R> {
    return this.#parts.invoke(this, method, params, callback as InvokeCallback | undefined) as Promise<R>
  }

  /**
   * Exposes a method or a table of methods to this peer alone; see {@link Servent.expose}.
   *
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`
   */
  expose(name: string, what: Method | (MethodTable & ThisType<Reply>)): this {
    this.methods.expose(name, what)
    return this
  }

  /** The same as {@link Servent.removePeer}. */
  destroy(): void {
    this.#parts.remove(this)
  }
}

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
