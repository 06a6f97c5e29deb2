import type { EventEmitter } from 'node:events'
import { inContextCopy } from '../common/async/context.js'
import { deferred, settledWithin } from '../common/async/wait.js'
import type { Clock } from '../common/time/clock.js'

/**
 * How long shutdown waits for an asynchronous listener, measured from the disconnection. There is a limit because a
 * listener might sleep to see whether its client returns, or await the shutdown itself.
 */
export const listenerTimeoutMs = 5_000

/** The reasons that Socket.IO gives if the application, rather than the client or the network, disconnects a socket. */
const deliberateReasons = new Set<unknown>([
  'server shutting down',
  'server namespace disconnect',
  'forced server close',
  'forced close',
])

/** The part of a Socket.IO socket that calls its listeners. */
export interface ListenedSocket extends EventEmitter {
  emitReserved(this: ListenedSocket, event: string, ...args: unknown[]): boolean
}

/**
 * Tracks the `disconnecting` and `disconnect` listeners of a peer's sockets, so that shutdown can deliver the packets
 * that they emit (goodbyes).
 */
export class DisconnectListeners {
  /** Increases whenever the application disconnects a socket that has such listeners. */
  deliberateCount = 0
  /** Whether the caller is a listener of a socket that the application disconnected, before its first `await`. */
  isInDeliberateCall = false
  readonly #clock: Clock
  /** The promises of unfinished listeners, with the times at which shutdown gives up on them, oldest first. */
  readonly #deadlines = new Map<Promise<void>, number>()
  readonly #emitReserved: ListenedSocket['emitReserved']

  constructor(clock: Clock) {
    this.#clock = clock
    const wrap = (socket: ListenedSocket, event: string): void => this.#wrapListeners(socket, event)
    this.#emitReserved = function (event, ...args) {
      if (event === 'disconnecting' || event === 'disconnect') wrap(this, event)
      return (Object.getPrototypeOf(this) as ListenedSocket).emitReserved.call(this, event, ...args)
    }
  }

  /** Whether any listener is unfinished and hasn't timed out. */
  get isBusy(): boolean {
    this.#removeOverdue()
    return this.#deadlines.size > 0
  }

  /**
   * Patches a socket, because Socket.IO doesn't notify adapters before `disconnecting`, and ignores what listeners
   * return.
   */
  watch(socket: ListenedSocket): void {
    socket.emitReserved = this.#emitReserved
  }

  /** Resolves when the current listeners have finished or timed out, or at the time `until`. */
  finished(until: number): Promise<void> {
    const lastDeadline = [...this.#deadlines.values()].at(-1) ?? 0
    const ms = Math.max(0, Math.min(until, lastDeadline) - this.#clock.now())
    return settledWithin(this.#clock, ms, [...this.#deadlines.keys()])
  }

  #wrapListeners(socket: ListenedSocket, event: string): void {
    const listeners = socket.rawListeners(event)
    socket.removeAllListeners(event)
    for (const listener of listeners)
      socket.on(event, (...args) => this.#call(() => listener.apply(socket, args), deliberateReasons.has(args[0])))
  }

  #call(listener: () => unknown, isDeliberate: boolean): unknown {
    const wasInDeliberateCall = this.isInDeliberateCall
    this.isInDeliberateCall ||= isDeliberate
    if (isDeliberate) this.deliberateCount++
    try {
      // Many sockets can disconnect in one loop, and none may see the async context that another's listener entered.
      const result = inContextCopy(listener)
      if (!(result instanceof Promise)) return result
      this.#removeOverdue()
      const { promise, resolve } = deferred()
      this.#deadlines.set(promise, this.#clock.now() + listenerTimeoutMs)
      // Return the new promise, so that a rejection remains unhandled or reaches `captureRejections`.
      return result.finally(() => {
        this.#deadlines.delete(promise)
        resolve()
      })
    } finally {
      this.isInDeliberateCall = wasInDeliberateCall
    }
  }

  #removeOverdue(): void {
    for (const [promise, deadline] of this.#deadlines) {
      if (deadline > this.#clock.now()) return
      this.#deadlines.delete(promise)
    }
  }
}
