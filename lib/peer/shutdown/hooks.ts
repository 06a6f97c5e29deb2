/** The one registry of what a stop has to do. `peer-shutdown.ts` has the order and the times. */
import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'

/**
 * The steps of one layer, in their order. None may throw or reject, and each reports what it loses.
 *
 * A stop without `grace` runs only `flush`, and the layer works again after the next start.
 */
export interface ShutdownHooks {
  /** Takes no more work from outside. The layer still serves the work of its own peer. */
  stopAcceptingWork?(): void
  /** Whether the layer has unfinished work. The grace ends early when no layer has any. */
  isBusy?(): boolean
  /**
   * Whether the layer has unfinished work that runs outside a handler, such as a web request, and so may make any call.
   */
  hasWorkOutsideHandlers?(): boolean
  /** No layer has unfinished work. The grace goes on if this step makes the layer busy, and the step then recurs. */
  onAllIdle?(): void
  /** The grace is over: aborts the work that runs, and returns the rest to its senders. */
  abortWork?(): void
  /** Passes on the state that outlives this peer. The peer waits at most `limitMs`. */
  handOffState?(limitMs: number): Promise<unknown> | undefined
  /** Waits until the other peers have the layer's messages. */
  flush?(limitMs: number): Promise<unknown> | undefined
  /** The grace of a later stop is over: aborts the work that `flush` waits for. */
  abortFlush?(): void
  /** Ends the layer for good. */
  close?(): Promise<unknown> | undefined
  /** The time limit is over: kills the layer's processes. The stop waits for their exits, which follow at once. */
  killProcesses?(): Promise<unknown> | undefined
}

/**
 * How often a stop asks all layers whether they are busy. It polls, because an idle layer can get work from another.
 */
const pollIntervalMs = 10
/** Work that no layer knows of, such as a listener for a closed connection, has so long to make its calls. */
const untrackedCallsGraceMs = 1_000
/** Work that a stopping layer still takes has at least so long before a named limit ends. */
export const admissionCutoffMs = 1_000

/** The stop of one layer or service, while it is under way. */
export interface PendingShutdown {
  hasWork(): boolean
  /** Its time is nearly over: takes no more work from other peers. */
  rejectAllRemoteWork?(): void
  /** Ends its grace now. */
  abort(): void
}

/** The phases of a peer's stop with `grace`, in their order. docs/stopping.md draws them. */
type ShutdownPhase = 'none' | 'drain' | 'finish' | 'leave'

/** The layers of one peer. */
export class ShutdownRegistry {
  readonly #clock: Clock
  readonly #layers = new Set<ShutdownHooks>()
  readonly #layerShutdowns = new Map<PendingShutdown, Promise<void>>()
  #phase: ShutdownPhase = 'none'
  #outsideWorkSeenAt = 0
  /** Wakes the polling loops, whose timers would outlive a shutdown that `start()` has cut short. */
  #pollAbort = new AbortController()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** True from the call of a stop with `grace`, until that grace is over. */
  get hasGrace(): boolean {
    return this.#phase === 'drain' || this.#phase === 'finish'
  }

  /** True from the end of the drain of a stop with `grace`, until the peer has stopped its layers. */
  get isFinishing(): boolean {
    return this.#phase === 'finish' || this.#phase === 'leave'
  }

  /** Whether code outside handlers must make no more calls. A loop of such calls would use up the grace. */
  get rejectsUntrackedCalls(): boolean {
    return (
      this.isFinishing &&
      this.#clock.now() - this.#outsideWorkSeenAt > untrackedCallsGraceMs &&
      !this.#hasWorkOutsideHandlers()
    )
  }

  /** Adds a layer. Returns a function that removes it. */
  add(hooks: ShutdownHooks): () => void {
    this.#layers.add(hooks)
    if (this.isFinishing) queueMicrotask(() => this.#layers.has(hooks) && hooks.stopAcceptingWork?.())
    return () => void this.#layers.delete(hooks)
  }

  // ---- stops that layers have begun themselves

  /** Makes a stop of the peer without `grace` wait for this one. */
  track(stop: PendingShutdown, stopped: Promise<void>): void {
    const remove = (): void => void this.#layerShutdowns.delete(stop)
    this.#layerShutdowns.set(stop, stopped.then(remove, remove))
  }

  /** Whether a layer has begun its own stop, and gives running work a grace. */
  get hasBusyStoppingLayer(): boolean {
    return [...this.#layerShutdowns.keys()].some((stop) => stop.hasWork())
  }

  /** Resolves when they have ended, or no time is left. */
  async awaitLayerShutdowns(leftMs: () => number): Promise<void> {
    while (this.#layerShutdowns.size > 0 && leftMs() > 0) {
      if (leftMs() <= admissionCutoffMs) for (const stop of this.#layerShutdowns.keys()) stop.rejectAllRemoteWork?.()
      await sleep(this.#clock, pollIntervalMs, this.#pollAbort.signal)
    }
  }

  /** Ends their graces. Returns the promises of their ends. */
  abortLayerShutdowns(): Promise<unknown>[] {
    for (const stop of this.#layerShutdowns.keys()) stop.abort()
    return [...this.#layerShutdowns.values()]
  }

  // ---- the steps of the peer's stop; each returns the promises that the next one waits for

  /** A stop with `grace` was called. */
  startDrain(): void {
    if (this.#phase === 'none') this.#phase = 'drain'
  }

  /** Refuses further work, and waits until the rest has finished or `isOver`. */
  finishWork(isOver: () => boolean): Promise<unknown>[] | undefined {
    this.#phase = 'finish'
    this.#outsideWorkSeenAt = this.#clock.now()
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

  /** The peer has stopped, or starts again. A drain goes on, as a start does not cancel it. */
  reset(): void {
    if (this.isFinishing) this.#phase = 'none'
    this.#pollAbort.abort()
    this.#pollAbort = new AbortController()
  }

  async #waitUntilIdle(isOver: () => boolean): Promise<void> {
    for (;;) {
      await sleep(this.#clock, pollIntervalMs, this.#pollAbort.signal)
      if (isOver()) return
      if (this.#hasWorkOutsideHandlers()) this.#outsideWorkSeenAt = this.#clock.now()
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

/** Resolves when `isBusy` returns false, at the latest when `isOver`. For a layer that stops by itself. */
export async function pollUntilIdle(clock: Clock, isBusy: () => boolean, isOver: () => boolean): Promise<void> {
  while (isBusy() && !isOver()) await sleep(clock, pollIntervalMs)
}
