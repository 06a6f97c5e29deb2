/**
 * Defines `Peer`, which represents a remote servent, and `Reply`, which builds the response to a method invocation.
 * They share a file because they reference each other.
 */
import { EventEmitter } from 'node:events'
import { invalidArgument } from '../common/arguments.js'
import { redactRegistered } from '../common/secrets.js'
import { checkInvocation, methodErrorCodes, MethodRegistry, type MethodTable } from './methods.js'
import { snapshot } from './snapshot.js'

/** A method that other servents can invoke. It responds through `this`, as in `this.set('key', value).send()`. */
export type Method = (this: Reply, ...params: never[]) => unknown

/** Called once with a remote method's error or result. `id` identifies the invocation. */
export type InvokeCallback<R = Record<string, unknown>> = (
  error: Error | null,
  result: R | undefined,
  id: string,
) => unknown

/** Invokes a method on a peer. See {@link Peer.invoke}. */
export type Invoke = (
  peer: Peer,
  method: string,
  params: readonly unknown[],
  callback: InvokeCallback | undefined,
) => Promise<unknown>

/** The dependencies that a servent provides to each {@link Peer}. */
export interface PeerDeps {
  emit(peer: Peer, event: string, args: readonly unknown[]): boolean
  invoke: Invoke
  remove(peer: Peer): void
}

/**
 * Represents a remote servent, as listed in {@link Servent.peers}. Events that you emit on it are sent to that servent.
 *
 * It also emits two local events:
 *
 * - `end`, when the remote servent leaves, dies or is removed.
 * - `error`, with an {@link UndeliveredError}, when events sent to that servent may have been lost. This can happen
 *   even after `end`. If there is no listener, the local servent emits the error instead.
 */
export class Peer extends EventEmitter {
  /** The remote servent's {@link Servent.id}, which is different for each `Servent` instance. */
  readonly id: string
  /** The remote servent's name in the cluster, such as `127.0.0.1:8888`. */
  readonly name: string
  /** The host that the remote servent listens on. */
  readonly host: string
  /** The port that the remote servent listens on. */
  readonly port: number
  /** @internal The methods exposed to this peer only. */
  readonly methods = new MethodRegistry<Method>()
  readonly #deps: PeerDeps

  /** @internal */
  constructor(id: string, name: string, { host, port }: { host: string; port: number }, deps: PeerDeps) {
    super()
    this.id = id
    this.name = name
    this.host = host
    this.port = port
    this.#deps = deps
  }

  /**
   * Sends an event to the remote servent, which receives it with `servent.on(event, (peer, ...args) => …)`, where
   * `peer` is the sender. Events are delivered in order and at most once. Local listeners aren't called.
   *
   * @returns `false` if the event wasn't sent because the peer is gone or its queue is full.
   * @throws A `TelepathineError` with code `ERR_KEY` if the name is empty or reserved by {@link ServentEvents}, or
   *   `ERR_VALUE` or `ERR_TOO_LARGE` if the arguments can't be sent.
   */
  override emit(event: string | symbol, ...args: unknown[]): boolean {
    if (event === 'newListener' || event === 'removeListener') return super.emit(event, ...args)
    return this.#deps.emit(this, event as string, args)
  }

  /**
   * Invokes a method exposed by the remote servent. Invoke `list` to get the names of all available methods.
   *
   * @param callback Called once with `(error, result, id)`. If you pass a callback, the promise never rejects.
   * @throws A `TelepathineError` with code `ERR_KEY` if the name is invalid, or `ERR_OPTION` if `params` isn't an array
   *   or `callback` isn't a function.
   * @throws Rejects with a {@link MethodError} if the method fails or doesn't exist (code 32601).
   * @throws Rejects with a `CallError`: `ERR_PEER_LOST` or `ERR_NO_WORKER` if the servent is gone, `ERR_TIMEOUT` if
   *   there is no response within 30 s, or `ERR_VALUE` if the parameters can't be sent.
   */
  invoke<R = Record<string, unknown>>(
    method: string,
    params?: readonly unknown[],
    callback?: InvokeCallback<R>,
  ): Promise<R> {
    checkInvocation(method, params, callback)
    return this.#deps.invoke(
      this,
      method,
      params ?? [],
      (callback ?? undefined) as InvokeCallback | undefined,
    ) as Promise<R>
  }

  /**
   * Exposes a method or a table of methods to this peer only. See {@link Servent.expose}.
   *
   * @throws A `TelepathineError` with code `ERR_KEY` or `ERR_OPTION`.
   */
  expose(name: string, what: Method | (MethodTable & ThisType<Reply>)): this {
    this.methods.expose(name, what)
    return this
  }

  /** Removes this peer from the local servent. Equivalent to {@link Servent.removePeer}. */
  destroy(): void {
    this.#deps.remove(this)
  }
}

/** The invocation's details and callbacks, which a {@link Reply} needs in order to respond. */
export interface ReplyDeps {
  readonly id: string
  readonly method: string
  readonly params: readonly unknown[]
  readonly peer: Peer | undefined
  broadcast(method: string, params: readonly unknown[], callback?: InvokeCallback): number
  resolve(result: Record<string, unknown>): void
  reject(error: Error): void
}

/** Builds and sends the response to an invocation. It is available as `this` inside an exposed method. */
export class Reply {
  /** The invocation's ID, which is also passed to the caller's callback. */
  readonly id: string
  /** The name of the method that was invoked. */
  readonly method: string
  /** The parameters that the method was invoked with. */
  readonly params: readonly unknown[]
  /** The calling peer, or `undefined` if it hasn't been discovered yet. */
  readonly peer: Peer | undefined
  readonly #deps: ReplyDeps
  readonly #result = new Map<string, unknown>()
  #isSent = false

  /** @internal */
  constructor(deps: ReplyDeps) {
    this.id = deps.id
    this.method = deps.method
    this.params = deps.params
    this.peer = deps.peer
    this.#deps = deps
  }

  /** Sets a property on the result object. */
  set(key: string, value: unknown): this {
    if (typeof key !== 'string' && typeof key !== 'number')
      throw invalidArgument('key', key, "a string, as in send('result', value)", 'ERR_KEY')
    this.#result.set(key, value)
    return this
  }

  /** Alias for {@link Reply.set}. */
  add(key: string, value: unknown): this {
    return this.set(key, value)
  }

  /** Returns the value of a property on the result object. */
  get(key: string): unknown {
    return this.#result.get(key)
  }

  /**
   * Sends the result, an object with all the properties that have been set. Pass `key` and `value` to set one more.
   *
   * @throws An `Error` if a response has already been sent.
   */
  send(key?: string, value?: unknown): this {
    if (key !== undefined && key !== null) this.set(key, value)
    this.#markSent()
    this.#deps.resolve(snapshot(Object.fromEntries(this.#result)))
    return this
  }

  /** Alias for {@link Reply.send}. */
  end(key?: string, value?: unknown): this {
    return this.send(key, value)
  }

  /**
   * Responds with an error instead of a result. `code` defaults to 1000.
   *
   * @throws An `Error` if a response has already been sent.
   */
  error(message: string, code: string | number = 1_000): this {
    this.#markSent()
    this.#deps.reject(Object.assign(new Error(message), { code: code ?? 1_000 }))
    return this
  }

  /** Invokes a method on all of this servent's peers. See {@link Servent.broadcastInvoke}. */
  broadcast(method: string, params: readonly unknown[] = [], callback?: InvokeCallback): this {
    this.#deps.broadcast(method, params, callback)
    return this
  }

  /** @internal Responds with an exception that the method threw. Returns false if a response has already been sent. */
  fail(thrown: unknown): boolean {
    if (this.#isSent) return false
    const code = (thrown as { code?: unknown } | null)?.code
    const known = typeof code === 'string' || typeof code === 'number' ? code : methodErrorCodes.internal
    this.error(redactRegistered(String(thrown instanceof Error ? thrown.message : thrown)), known)
    return true
  }

  #markSent(): void {
    if (this.#isSent) throw new Error('should not sent twice.')
    this.#isSent = true
  }
}
