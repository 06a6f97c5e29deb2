import { offAbort, onAbort } from '../../common/async/abort.js'
import { iteratorEnd } from '../../common/async/iterator-queue.js'
import { deferred, sleep } from '../../common/async/wait.js'
import { decodeValue } from '../../common/codec/values.js'
import type { Clock } from '../../common/time/clock.js'
import type { Caller } from '../../work/client/caller.js'
import { CallError } from '../../work/errors.js'
import { outsideHandler } from '../../work/server/handler.js'
import type { ValueStream } from '../../work/types.js'
import { getRetryDelayMs } from '../retry-delay.js'
import type { Placement } from '../placement.js'
import type { EntityEvents, ListenOptions } from '../types.js'
import { RequestKind, type EntityRequest } from '../wire.js'
import type { EntityCaller } from './calls.js'
import { getRouteIndex, type ShardRouter } from './routes.js'

export interface EntityClientDeps {
  readonly clock: Clock
  readonly caller: Caller
  readonly calls: EntityCaller
  readonly routes: ShardRouter
  readonly placement: Placement
  /** A close function for each active listener. */
  readonly listeners: Set<() => void>
}

/**
 * An async iterator over an entity's events. If the entity moves, it reconnects to the new owner. The owner buffers
 * events for a slow reader. If that buffer overflows, the listener reconnects and calls `onMissed`.
 */
export class EntityListener<Event> implements EntityEvents<Event> {
  readonly ready: Promise<void>
  readonly #deps: EntityClientDeps
  readonly #key: string
  readonly #options: ListenOptions
  readonly #endController = new AbortController()
  readonly #events: AsyncGenerator<Event, undefined>
  /** The error that the next read throws. */
  #error: CallError | undefined

  constructor(deps: EntityClientDeps, key: string, options: ListenOptions) {
    this.#deps = deps
    this.#key = key
    this.#options = options
    deps.listeners.add(this.#end)
    if (options.signal?.aborted === true) this.#abort()
    else onAbort(options.signal, this.#abort)
    const first = this.#connect()
    const ready = deferred()
    void first.then((stream) => {
      if (stream !== undefined) ready.resolve()
      else ready.reject(this.#error ?? new CallError('ERR_STOPPED', 'the listener was closed before it connected'))
    })
    // Most applications never await `ready`, so prevent an unhandled rejection.
    ready.promise.catch(() => undefined)
    this.ready = ready.promise
    this.#events = this.#readEvents(first)
  }

  next(): Promise<IteratorResult<Event>> {
    return this.#events.next()
  }

  async return(): Promise<IteratorResult<Event>> {
    this.#end()
    return iteratorEnd
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.return()
  }

  async *#readEvents(first: Promise<ValueStream | undefined>): AsyncGenerator<Event, undefined> {
    const { signal } = this.#endController
    try {
      for (let stream = await first; stream !== undefined;) {
        for (let bytes; (bytes = await readNext(stream)) !== undefined && !signal.aborted;) {
          yield decodeValue(bytes as Uint8Array) as Event
        }
        stream = await this.#connect()
        if (stream !== undefined) await this.#options.onMissed?.()
      }
      if (this.#error !== undefined) throw this.#error
    } finally {
      this.#end()
    }
  }

  /**
   * Connects to the entity's owner, retrying as needed. Resolves to the event stream once the owner has confirmed the
   * subscription, or to undefined if the listener ends first.
   */
  #connect(): Promise<ValueStream | undefined> {
    const { clock, caller, calls, routes } = this.#deps
    const { signal } = this.#endController
    const routeIndex = getRouteIndex(this.#key)
    const routeRequest = { serial: calls.nextSerial(), dueAt: Infinity, signal, delayMs: 0 }
    // Leave the current handler's context, so that the listener isn't aborted along with the handler that created it.
    return outsideHandler(async () => {
      for (
        const startedAt = clock.now();
        !signal.aborted;
        await sleep(clock, getRetryDelayMs(clock.now() - startedAt), signal)
      ) {
        let route = routes.getCached(routeIndex)
        try {
          route ??= await routes.find(routeIndex, routeRequest)
        } catch {
          return undefined
        }
        const request: EntityRequest = [RequestKind.listen, this.#key, route.token]
        // End the stream when its host is declared dead, because the entity then moves and the listener must follow it.
        const stream = caller.stream(calls.service, request, { target: route.peer, signal }, 'silence')
        if ((await readNext(stream)) === true) return stream
        routes.invalidate(routeIndex, route)
      }
      return undefined
    })
  }

  readonly #abort = (): void => {
    this.#error = new CallError('ERR_ABORTED', 'the listener was aborted', { cause: this.#options.signal?.reason })
    this.#end()
  }

  readonly #end = (): void => {
    this.#deps.listeners.delete(this.#end)
    offAbort(this.#options.signal, this.#abort)
    this.#endController.abort()
  }
}

/** Resolves to the stream's next value, or undefined if the stream has ended or failed. */
function readNext(stream: ValueStream): Promise<unknown> {
  return stream.next().then(
    ({ value }) => value as unknown,
    () => undefined,
  )
}
