/** The one registry of what a stop has to do. `departure.ts` has the order and the times. */
import { sleep } from '../common/async/wait.js'
import type { Clock } from '../common/time/clock.js'

/**
 * The steps of one layer, in their order. None may throw or reject, and each reports what it loses.
 *
 * A stop without `grace` runs only `flush`, and the layer works again after the next start.
 */
export interface StopSteps {
  /** Takes no more work from outside. The layer still serves the work of its own peer. */
  refuse?(): void
  /** Whether the layer has unfinished work. The grace ends early when no layer has any. */
  isBusy?(): boolean
  /**
   * Whether the layer has unfinished work that runs outside a handler, such as a web request, and so may make any call.
   */
  needsCalls?(): boolean
  /** No layer has unfinished work. The grace goes on if this step makes the layer busy, and the step then recurs. */
  idle?(): void
  /** The grace is over: aborts the work that runs, and returns the rest to its senders. */
  abort?(): void
  /** Passes on the state that outlives this peer. The peer waits at most `limitMs`. */
  handOver?(limitMs: number): Promise<unknown> | undefined
  /** Waits until the other peers have the layer's messages. */
  flush?(limitMs: number): Promise<unknown> | undefined
  /** The grace of a later stop is over: aborts the work that `flush` waits for. */
  abortFlush?(): void
  /** Ends the layer for good. */
  close?(): Promise<unknown> | undefined
  /** The time limit is over: kills the layer's processes. The stop waits for their exits, which follow at once. */
  kill?(): Promise<unknown> | undefined
}

/**
 * How often a stop asks all layers whether they are busy. It polls, because an idle layer can get work from another.
 */
const pollMs = 10
/** Work that no layer knows of, such as a listener for a closed connection, has so long to make its calls. */
const strayCallsMs = 1_000
/** Work that a stopping layer still takes has at least so long before a named limit ends. */
export const lastWorkMs = 1_000

/** The stop of one layer or service, while it is under way. */
export interface PendingStop {
  hasWork(): boolean
  /** Its time is nearly over: takes no more work from other peers. */
  retireFully?(): void
  /** Ends its grace now. */
  abort(): void
}

/** The phases of a peer's stop with `grace`, in their order. docs/stopping.md draws them. */
type StopPhase = 'none' | 'drain' | 'finish' | 'leave'

/** The layers of one peer. */
export class StopRegistry {
  readonly #clock: Clock
  readonly #layers = new Set<StopSteps>()
  readonly #ownStops = new Map<PendingStop, Promise<void>>()
  #phase: StopPhase = 'none'
  #neededCallsAt = 0
  /** Wakes the polling loops, whose timers would outlive a shutdown that `start()` has cut short. */
  #ended = new AbortController()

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
  get refusesStrayCalls(): boolean {
    return this.isFinishing && this.#clock.now() - this.#neededCallsAt > strayCallsMs && !this.#needsCalls()
  }

  /** Adds a layer. Returns a function that removes it. */
  add(steps: StopSteps): () => void {
    this.#layers.add(steps)
    if (this.isFinishing) queueMicrotask(() => this.#layers.has(steps) && steps.refuse?.())
    return () => void this.#layers.delete(steps)
  }

  // ---- stops that layers have begun themselves

  /** Makes a stop of the peer without `grace` wait for this one. */
  track(stop: PendingStop, stopped: Promise<void>): void {
    const forget = (): void => void this.#ownStops.delete(stop)
    this.#ownStops.set(stop, stopped.then(forget, forget))
  }

  /** Whether a layer has begun its own stop, and gives running work a grace. */
  get isLayerFinishing(): boolean {
    return [...this.#ownStops.keys()].some((stop) => stop.hasWork())
  }

  /** Resolves when they have ended, or no time is left. */
  async awaitOwnStops(leftMs: () => number): Promise<void> {
    while (this.#ownStops.size > 0 && leftMs() > 0) {
      if (leftMs() <= lastWorkMs) for (const stop of this.#ownStops.keys()) stop.retireFully?.()
      await sleep(this.#clock, pollMs, this.#ended.signal)
    }
  }

  /** Ends their graces. Returns the promises of their ends. */
  abortOwnStops(): Promise<unknown>[] {
    for (const stop of this.#ownStops.keys()) stop.abort()
    return [...this.#ownStops.values()]
  }

  // ---- the steps of the peer's stop; each returns the promises that the next one waits for

  /** A stop with `grace` was called. */
  drain(): void {
    if (this.#phase === 'none') this.#phase = 'drain'
  }

  /** Refuses further work, and waits until the rest has finished or `isOver`. */
  finish(isOver: () => boolean): Promise<unknown>[] | undefined {
    this.#phase = 'finish'
    this.#neededCallsAt = this.#clock.now()
    for (const layer of this.#layers) layer.refuse?.()
    return isOver() ? undefined : [this.#untilIdle(isOver)]
  }

  abort(): void {
    if (this.#phase === 'finish') this.#phase = 'leave'
    for (const layer of this.#layers) layer.abort?.()
  }

  handOver(limitMs: number): Promise<unknown>[] {
    return this.#each((layer) => layer.handOver?.(limitMs))
  }

  flush(limitMs: number): Promise<unknown>[] {
    return this.#each((layer) => layer.flush?.(limitMs))
  }

  abortFlush(): void {
    for (const layer of this.#layers) layer.abortFlush?.()
  }

  close(): Promise<unknown>[] {
    return this.#each((layer) => layer.close?.())
  }

  kill(): Promise<unknown>[] {
    return this.#each((layer) => layer.kill?.())
  }

  /** The peer has stopped, or starts again. A drain goes on, as a start does not cancel it. */
  end(): void {
    if (this.isFinishing) this.#phase = 'none'
    this.#ended.abort()
    this.#ended = new AbortController()
  }

  async #untilIdle(isOver: () => boolean): Promise<void> {
    for (;;) {
      await sleep(this.#clock, pollMs, this.#ended.signal)
      if (isOver()) return
      if (this.#needsCalls()) this.#neededCallsAt = this.#clock.now()
      else if (!this.#isBusy()) {
        for (const layer of this.#layers) layer.idle?.()
        if (!this.#isBusy()) return
      }
    }
  }

  #isBusy(): boolean {
    return [...this.#layers].some((layer) => layer.isBusy?.())
  }

  #needsCalls(): boolean {
    for (const layer of this.#layers) if (layer.needsCalls?.() === true) return true
    return false
  }

  #each(step: (layer: StopSteps) => Promise<unknown> | undefined): Promise<unknown>[] {
    return [...this.#layers].flatMap((layer) => step(layer) ?? [])
  }
}

/** Resolves when `isBusy` returns false, at the latest when `isOver`. For a layer that stops by itself. */
export async function finished(clock: Clock, isBusy: () => boolean, isOver: () => boolean): Promise<void> {
  while (isBusy() && !isOver()) await sleep(clock, pollMs)
}
