/** The hooks through which layers take part in a shutdown. `routine.ts` runs them. */
import { setMaxListeners } from 'node:events'
import { TelepathineError } from '../../common/errors.js'
import type { TimeLimit } from '../../common/async/time-limit.js'
import type { Clock } from '../../common/time/clock.js'
import type { Loss, Losses } from './losses.js'

/**
 * A layer's shutdown hooks, in the order in which they run. They must not throw or reject, must report any work or data
 * that they lose, and are called again if shutdowns overlap.
 *
 * Layers resume after a plain `peer.stop()`, so it runs only `pause`, `hasAcceptedWork`, `handOffState` and `flush`.
 */
export interface ShutdownHooks {
  /** Like `stopAcceptingWork`, but only until the peer starts again. */
  pause?(): void
  /** Like `isBusy`, but ignores work that may never end, such as streams and outgoing calls. */
  hasAcceptedWork?(): boolean
  /** Stops accepting work from outside this peer. The layer keeps serving its own peer. */
  stopAcceptingWork?(): void
  /** Whether the layer has unfinished work. The grace period ends early once no layer has any. */
  isBusy?(): boolean
  /** Whether the layer has work that can still make calls although it isn't a handler, such as a web request. */
  hasWorkOutsideHandlers?(): boolean
  /** Called when no layer is busy. If this makes the layer busy, the grace period continues. */
  onAllIdle?(): void
  /** Called when the grace period ends. Aborts running work, and returns waiting work to its senders. */
  abortWork?(): void
  /** Hands off state that must outlive this peer. */
  handOffState?(limitMs: number): Promise<unknown> | undefined
  /** Waits until other peers have received the layer's messages. */
  flush?(limitMs: number): Promise<unknown> | undefined
  /** Closes the layer permanently. */
  close?(limitMs: number): Promise<unknown> | undefined
  /** Kills the child processes that outlasted `close`, and awaits their exit even if no time is left. */
  killProcesses?(): Promise<unknown>
}

/** A layer or service that is being stopped individually. */
interface LayerStop {
  readonly grace: TimeLimit
  /** Whether the application passed `grace`. */
  readonly hasExplicitGrace: boolean
  /** Records the loss if this stop covers `layer`. */
  addLoss?(loss: Loss, layer: ShutdownHooks): void
}

/** The default time for accepted work. It leaves time for the handoff before Docker kills the process at 10 s. */
export const defaultGraceMs = 5_000
/** How long shutdown keeps accepting calls from code that no layer tracks, such as a socket's `close` listener. */
const untrackedCallsGraceMs = 1_000

function createStopController(): AbortController {
  const controller = new AbortController()
  // Every open stream and long poll can add a listener.
  setMaxListeners(0, controller.signal)
  return controller
}

/** Holds the hooks of a peer's layers, and tracks the phase of the peer's shutdown. */
export class ShutdownRegistry {
  readonly layers = new Set<ShutdownHooks>()
  /** The layers and services that are being stopped individually, with the promises of those stops. */
  readonly layerStops = new Map<LayerStop, Promise<void>>()
  /** The open queues that were passed to the peer's dispatchers. */
  readonly queues = new Set<{ close(): Promise<void> }>()
  /** The handlers that are awaiting `peer.stop()`. A plain stop doesn't wait for them in turn. */
  readonly stopCallers = new WeakSet<object>()
  /** The handlers that may have finished without saying so. Aborting one isn't a known loss. */
  readonly unconfirmableWork = new WeakSet<object>()
  /** Set by the layer that runs handlers. */
  getCurrentHandler: (() => object | undefined) | undefined
  /** The phase of the peer's shutdown, which corresponds to `drainMS`, `grace` or `timeoutMS`. */
  phase: 'none' | 'drain' | 'finish' | 'leave' = 'none'
  /** Whether the peer's shutdown has a `grace`, and therefore closes the layers permanently. */
  closesLayers = false
  /** When the shutdown last saw {@link hasWorkOutsideHandlers}, or else when it started to wait for work. */
  lastNonHandlerWorkAt = 0
  /** Set from the peer's first `stop()` call until that shutdown has finished. */
  losses: Losses | undefined
  #stopController = createStopController()
  readonly #clock: Clock

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Aborts when the peer stops accepting work. It is replaced when the peer is started again. */
  get stopping(): AbortSignal {
    return this.#stopController.signal
  }

  abortStopping(): void {
    this.#stopController.abort(new TelepathineError('ERR_STOPPED', 'the peer is shutting down'))
  }

  renewStopping(): void {
    if (this.stopping.aborted) this.#stopController = createStopController()
  }

  /** True from when the peer's `stop()` is called with `grace` until the grace period ends. */
  get isInGracePeriod(): boolean {
    return this.closesLayers && this.phase !== 'leave'
  }

  /** Whether a shutdown with `grace` is stopping the layers. This starts once `drainMS` has elapsed. */
  get isStoppingLayers(): boolean {
    return this.closesLayers && this.isStopping
  }

  /** Whether the peer has stopped accepting work, with or without `grace`. */
  get isStopping(): boolean {
    return this.phase === 'finish' || this.phase === 'leave'
  }

  get hasBusyStoppingLayer(): boolean {
    return this.layerStops.size > 0 && [...this.layers].some((layer) => layer.isBusy?.())
  }

  get hasWorkOutsideHandlers(): boolean {
    return [...this.layers].some((layer) => layer.hasWorkOutsideHandlers?.())
  }

  /** Whether to reject calls made outside handlers. A loop of such calls would otherwise use the whole grace period. */
  get rejectsUntrackedCalls(): boolean {
    return this.isStoppingLayers && this.#isPastCutoff
  }

  /** Whether to reject pushes to this peer's services from outside handlers, because they might never run. */
  get rejectsUntrackedPushes(): boolean {
    return this.phase === 'leave' || (this.phase === 'finish' && this.#isPastCutoff)
  }

  get #isPastCutoff(): boolean {
    return this.#clock.now() - this.lastNonHandlerWorkAt > untrackedCallsGraceMs && !this.hasWorkOutsideHandlers
  }

  /** Registers a layer's hooks. Returns a function that removes them. */
  add(hooks: ShutdownHooks): () => void {
    this.layers.add(hooks)
    if (this.isStoppingLayers) queueMicrotask(() => this.layers.has(hooks) && hooks.stopAcceptingWork?.())
    return () => void this.layers.delete(hooks)
  }

  /**
   * Makes the peer's `stop()` reject once it has finished, and likewise any layer's `stop()` that covers `layer`. It
   * doesn't affect a later `stop()`, and doesn't log or count the loss.
   */
  addLoss(loss: Loss, layer?: ShutdownHooks): void {
    this.losses?.add(loss)
    if (layer !== undefined) for (const stop of this.layerStops.keys()) stop.addLoss?.(loss, layer)
  }

  /** Makes a plain `peer.stop()` wait for `done`, or end the stop's grace period if it can't wait that long. */
  track(stop: LayerStop, done: Promise<void>): Promise<void> {
    this.layerStops.set(stop, done)
    return done.finally(() => this.layerStops.delete(stop))
  }

  /** Called when the peer has stopped or is restarted. A drain continues, because `start()` doesn't cancel it. */
  reset(): void {
    if (this.phase === 'drain') return
    this.phase = 'none'
    this.closesLayers = false
  }
}
