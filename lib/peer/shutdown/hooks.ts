/**
 * The registry of all shutdown hooks. `peer-shutdown.ts` and `layer-shutdown.ts` define their order and time limits.
 * The table in ARCHITECTURE.md, under "Shutdown hooks", lists the hooks that each way of stopping calls.
 */
import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'

/**
 * A layer's shutdown hooks, in the order in which they run. They must not throw or reject, and each must report any
 * work or data that it loses.
 *
 * A shutdown without `grace` runs only `flush`, and the layer resumes when the peer restarts.
 */
export interface ShutdownHooks {
  /** Stops accepting work from outside this peer. The layer keeps serving work that originates on its own peer. */
  stopAcceptingWork?(): void
  /** Whether the layer has unfinished work. The grace period ends early once no layer has any. */
  isBusy?(): boolean
  /**
   * Whether the layer has unfinished work that doesn't run in a service or job handler, such as a web request. Such
   * work can still make new calls, so shutdown keeps accepting them.
   */
  hasWorkOutsideHandlers?(): boolean
  /**
   * Called when no layer has unfinished work. If this hook makes the layer busy, the grace period continues and the
   * hook is called again later.
   */
  onAllIdle?(): void
  /** Called when the grace period ends. Aborts running work, and returns waiting work to its senders. */
  abortWork?(): void
  /** Hands off any state that must outlive this peer. Shutdown waits at most `limitMs` for the result. */
  handOffState?(limitMs: number): Promise<unknown> | undefined
  /** Waits until the other peers have received the layer's messages. */
  flush?(limitMs: number): Promise<unknown> | undefined
  /**
   * Aborts the work that `flush` is waiting for. It is called when a grace period ends during the flush, which can
   * happen if a later `stop()` call passes `grace`.
   */
  abortFlush?(): void
  /** Closes the layer permanently. */
  close?(): Promise<unknown> | undefined
  /**
   * Kills any child processes that are still running after `close` has finished or timed out, and awaits their exit.
   */
  killProcesses?(): Promise<unknown> | undefined
}

/**
 * How often shutdown checks whether any layer is busy. It has to poll, because an idle layer can receive new work from
 * another layer.
 */
const pollIntervalMs = 10
/**
 * How long shutdown keeps accepting calls from code that no layer tracks as running work, such as a socket's `close`
 * listener.
 */
const untrackedCallsGraceMs = 1_000
/**
 * A stopping layer stops accepting remote work this long before an explicit deadline, so that accepted work has time to
 * finish.
 */
export const remoteWorkCutoffMs = 1_000

/** An in-progress shutdown of a single layer or service. */
export interface PendingShutdown {
  hasWork(): boolean
  /** Rejects all work from other peers. Called shortly before the deadline. */
  rejectAllRemoteWork?(): void
  /** Ends the grace period immediately. */
  abort(): void
}

/** The phases of a peer shutdown with `grace`, in order. See docs/stopping.md for a diagram. */
type ShutdownPhase = 'none' | 'drain' | 'finish' | 'leave'

/** Holds the shutdown hooks of a peer's layers, and tracks the current shutdown phase. */
export class ShutdownRegistry {
  readonly #clock: Clock
  readonly #layers = new Set<ShutdownHooks>()
  readonly #layerShutdowns = new Map<PendingShutdown, Promise<void>>()
  #phase: ShutdownPhase = 'none'
  #lastNonHandlerWorkAt = 0
  /** Aborted to wake the polling loops when `start()` interrupts a shutdown, so that their timers don't outlive it. */
  #pollAbort = new AbortController()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** True from when `stop()` is called with `grace` until the grace period ends. */
  get isInGracePeriod(): boolean {
    return this.#phase === 'drain' || this.#phase === 'finish'
  }

  /** Whether a shutdown with `grace` is stopping the layers. This starts once `drainMS` has elapsed. */
  get isStoppingLayers(): boolean {
    return this.#phase === 'finish' || this.#phase === 'leave'
  }

  /**
   * Whether shutdown should now reject calls made outside service and job handlers. Otherwise, code that makes such
   * calls in a loop would delay the shutdown for the whole grace period.
   */
  get rejectsUntrackedCalls(): boolean {
    return (
      this.isStoppingLayers &&
      this.#clock.now() - this.#lastNonHandlerWorkAt > untrackedCallsGraceMs &&
      !this.#hasWorkOutsideHandlers()
    )
  }

  /** Registers a layer's hooks. Returns a function that removes them. */
  add(hooks: ShutdownHooks): () => void {
    this.#layers.add(hooks)
    if (this.isStoppingLayers) queueMicrotask(() => this.#layers.has(hooks) && hooks.stopAcceptingWork?.())
    return () => void this.#layers.delete(hooks)
  }

  // ---- Shutdowns of individual layers

  /** Tracks a layer's shutdown, so that a peer shutdown without `grace` waits for it. */
  trackLayerShutdown(stop: PendingShutdown, stopped: Promise<void>): void {
    const remove = (): void => void this.#layerShutdowns.delete(stop)
    this.#layerShutdowns.set(stop, stopped.then(remove, remove))
  }

  /** Whether a layer is shutting down independently and still waiting for its work to finish. */
  get hasBusyStoppingLayer(): boolean {
    return [...this.#layerShutdowns.keys()].some((stop) => stop.hasWork())
  }

  /** Resolves when all tracked layer shutdowns have finished, or no time is left. */
  async awaitLayerShutdowns(leftMs: () => number): Promise<void> {
    while (this.#layerShutdowns.size > 0 && leftMs() > 0) {
      if (leftMs() <= remoteWorkCutoffMs) for (const stop of this.#layerShutdowns.keys()) stop.rejectAllRemoteWork?.()
      await sleep(this.#clock, pollIntervalMs, this.#pollAbort.signal)
    }
  }

  /** Ends the grace period of every tracked layer shutdown, and returns promises for their completion. */
  abortLayerShutdowns(): Promise<unknown>[] {
    for (const stop of this.#layerShutdowns.keys()) stop.abort()
    return [...this.#layerShutdowns.values()]
  }

  // ---- Peer shutdown steps, each of which returns the promises that the next step waits for

  /** Enters the drain phase. Called when `stop()` is called with `grace`. */
  startDrain(): void {
    if (this.#phase === 'none') this.#phase = 'drain'
  }

  /** Stops accepting new work, and waits until existing work has finished or `isOver` returns true. */
  finishWork(isOver: () => boolean): Promise<unknown>[] | undefined {
    this.#phase = 'finish'
    this.#lastNonHandlerWorkAt = this.#clock.now()
    for (const layer of this.#layers) layer.stopAcceptingWork?.()
    return isOver() ? undefined : [this.#waitUntilIdle(isOver)]
  }

  abortWork(): void {
    if (this.#phase === 'finish') this.#phase = 'leave'
    for (const layer of this.#layers) layer.abortWork?.()
  }

  handOffState(limitMs: number): Promise<unknown>[] {
    return this.#runHook((layer) => layer.handOffState?.(limitMs))
  }

  flush(limitMs: number): Promise<unknown>[] {
    return this.#runHook((layer) => layer.flush?.(limitMs))
  }

  abortFlush(): void {
    for (const layer of this.#layers) layer.abortFlush?.()
  }

  close(): Promise<unknown>[] {
    return this.#runHook((layer) => layer.close?.())
  }

  killProcesses(): Promise<unknown>[] {
    return this.#runHook((layer) => layer.killProcesses?.())
  }

  /**
   * Resets the shutdown phase when the peer has stopped or is restarted. If the peer is still draining, the phase stays
   * `drain`, because `start()` doesn't cancel a drain.
   */
  reset(): void {
    if (this.isStoppingLayers) this.#phase = 'none'
    this.#pollAbort.abort()
    this.#pollAbort = new AbortController()
  }

  async #waitUntilIdle(isOver: () => boolean): Promise<void> {
    for (;;) {
      await sleep(this.#clock, pollIntervalMs, this.#pollAbort.signal)
      if (isOver()) return
      if (this.#hasWorkOutsideHandlers()) this.#lastNonHandlerWorkAt = this.#clock.now()
      else if (!this.#isBusy()) {
        for (const layer of this.#layers) layer.onAllIdle?.()
        if (!this.#isBusy()) return
      }
    }
  }

  #isBusy(): boolean {
    return [...this.#layers].some((layer) => layer.isBusy?.())
  }

  #hasWorkOutsideHandlers(): boolean {
    for (const layer of this.#layers) if (layer.hasWorkOutsideHandlers?.() === true) return true
    return false
  }

  #runHook(step: (layer: ShutdownHooks) => Promise<unknown> | undefined): Promise<unknown>[] {
    return [...this.#layers].flatMap((layer) => step(layer) ?? [])
  }
}

/**
 * Resolves when `isBusy` returns false or `isOver` returns true. Used by a layer that shuts down independently of its
 * peer.
 */
export async function pollUntilIdle(clock: Clock, isBusy: () => boolean, isOver: () => boolean): Promise<void> {
  while (isBusy() && !isOver()) await sleep(clock, pollIntervalMs)
}
