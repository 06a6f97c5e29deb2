import { EventEmitter } from 'node:events'
import type { Invoke, InvokeCallback } from './invoking.js'
import { type Method, Methods, type MethodTable } from './methods.js'
import type { Reply } from './reply.js'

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
  readonly methods = new Methods()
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
