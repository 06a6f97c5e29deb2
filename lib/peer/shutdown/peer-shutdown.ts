import { hasFakeTimers, type Clock } from '../../common/time/clock.js'
import type { Reporter } from '../../common/warnings.js'
import { defaultGraceMs, type ShutdownRegistry } from './hooks.js'
import { Shutdown } from './routine.js'

/** Maximum number of peers listed in an error message. */
const maxListedPeers = 5
/**
 * The part of the shutdown timeout that is reserved for leaving the cluster and waiting for acknowledgments. At most
 * half of the timeout is reserved.
 */
const reservedForLeaveMs = 1_000

/**
 * A single shutdown of a peer. Runs the shutdown steps within their time limits, and reports writes that other peers
 * didn't acknowledge.
 */
export class PeerShutdown {
  readonly #clock: Clock
  readonly #registry: ShutdownRegistry
  readonly #shutdown: Shutdown
  /** The shortest `grace` passed before the drain ended. Without one, the layers aren't closed. */
  #graceMs: number | undefined
  #timeoutMs: number
  #hasExplicitTimeout = false
  #timeoutStartedAt = Infinity
  /** Whether a plain stop gave up on accepted work. */
  #isOverdue = false
  #leave: (() => Promise<void>) | undefined
  #left: Promise<void> | undefined
  #cancelAbort: (() => void) | undefined

  constructor(clock: Clock, registry: ShutdownRegistry, timeoutMs: number) {
    this.#clock = clock
    this.#registry = registry
    this.#shutdown = new Shutdown(clock, () => [...registry.layers])
    this.#timeoutMs = timeoutMs
  }

  /** Runs the layers' hooks, and calls `leave` when they have finished or timed out. */
  stopLayers(leave: () => Promise<void>): Promise<void> {
    const [registry, shutdown] = [this.#registry, this.#shutdown]
    const endLayerStops = (): void => registry.layerStops.forEach((_, { grace }) => grace.shorten(0))
    this.#leave = () => {
      this.#cancelAbort?.()
      endLayerStops()
      return (this.#left ??= leave())
    }
    shutdown.grace.shorten(this.#graceMs ?? (this.#hasExplicitTimeout ? this.#timeoutMs : Infinity))
    shutdown.run(async () => {
      registry.phase = 'finish'
      const startedAt = (registry.lastNonHandlerWorkAt = this.#clock.now())
      // Its listeners can still write, and a `stop()` that they call joins this shutdown.
      registry.abortStopping()
      const finished = this.closesLayers ? this.#finishWork(startedAt) : this.#finishAcceptedWork(startedAt)
      if (finished !== undefined) await finished
      if (registry.phase === 'finish') registry.phase = 'leave'
      endLayerStops()
      // Without `grace`, an explicit `timeoutMS` also covers the wait for work.
      this.#timeoutStartedAt = this.#hasExplicitTimeout && !this.closesLayers ? startedAt : this.#clock.now()
      await shutdown.cleanUp(this.#timeoutMs - this.#reservedMs, this.closesLayers, this.#leave)
    })
    return shutdown.done
  }

  async #finishWork(startedAt: number): Promise<void> {
    await Promise.resolve()
    // Poll at least once, because closing a connection can start more work.
    await this.#shutdown.finishWork(() => this.#pollWorkOutsideHandlers() || this.#clock.now() < startedAt + 5)
  }

  /** The first step of a plain stop. Returns undefined if the peer is idle, so that it can stop synchronously. */
  #finishAcceptedWork(startedAt: number): Promise<void> | undefined {
    const { layers, layerStops, hasBusyStoppingLayer } = this.#registry
    // The time limit might never expire under fake timers.
    const waitsForWork = !hasFakeTimers(this.#clock)
    if (waitsForWork) for (const layer of layers) layer.pause?.()
    const isBusy = (): boolean => {
      this.#pollWorkOutsideHandlers()
      const hasWork = waitsForWork && [...layers].some((layer) => layer.hasAcceptedWork?.())
      this.#isOverdue = hasWork && this.#clock.now() >= startedAt + defaultGraceMs
      return (hasWork && !this.#isOverdue) || (hasBusyStoppingLayer && layerStops.size > 0)
    }
    return isBusy() ? this.#shutdown.waitWhile(isBusy) : undefined
  }

  #pollWorkOutsideHandlers(): boolean {
    const { hasWorkOutsideHandlers } = this.#registry
    if (hasWorkOutsideHandlers) this.#registry.lastNonHandlerWorkAt = this.#clock.now()
    return hasWorkOutsideHandlers
  }

  /** Stops waiting for the layers, so that the peer leaves immediately. */
  skipLayerWait(): void {
    if (this.pendingPromise === undefined) return
    this.#shutdown.skipWaits()
    void this.#leave?.()
  }

  /** The promise for the entire shutdown, or undefined if the peer isn't waiting for its layers. */
  get pendingPromise(): Promise<void> | undefined {
    return this.isLayerStopPending || this.#left !== undefined ? undefined : this.#shutdown.done
  }

  /** Whether this shutdown closes the layers permanently. */
  get closesLayers(): boolean {
    return this.#graceMs !== undefined
  }

  /** Whether this shutdown is still draining, or was only just requested. */
  get isLayerStopPending(): boolean {
    return this.#leave === undefined
  }

  /** The time remaining for leaving the cluster. */
  get timeoutMs(): number {
    return Math.max(this.#timeoutMs - Math.max(0, this.#clock.now() - this.#timeoutStartedAt), this.#reservedMs)
  }

  get #reservedMs(): number {
    return Math.min(reservedForLeaveMs, this.#timeoutMs / 2)
  }

  /** Applies an explicit `grace`, measured from this call or from the end of the drain. The earliest deadline wins. */
  setGrace(graceMs: number): void {
    const shutdown = this.#shutdown
    if (this.isLayerStopPending) {
      this.#graceMs = Math.min(this.#graceMs ?? Infinity, graceMs)
      this.#registry.phase = 'drain'
      this.#registry.closesLayers = true
      return
    }
    shutdown.grace.shorten(graceMs)
    // A plain stop lets work run during the handoff.
    if (!this.closesLayers && this.pendingPromise !== undefined)
      this.#cancelAbort ??= shutdown.grace.onEnd(() => shutdown.abortWork())
  }

  /** Applies an explicit `timeoutMS`. A timeout then makes `stop()` reject instead of printing a warning. */
  setExplicitTimeout(timeoutMs: number): void {
    this.#timeoutMs = this.#hasExplicitTimeout ? Math.min(this.#timeoutMs, timeoutMs) : timeoutMs
    this.#hasExplicitTimeout = true
    if (!this.isLayerStopPending && !this.closesLayers) this.#shutdown.grace.shorten(timeoutMs)
  }

  /** Warns if a plain stop gave up on accepted work. */
  reportOverdue(name: string, reporter: Reporter): void {
    if (!this.#isOverdue) return
    const cause = `${name} stopped before all of its calls, jobs and requests had finished`
    const remedy = `pass a grace longer than ${defaultGraceMs} ms to stop(), or end long polls first`
    reporter.report({ code: 'ERR_TIMEOUT', subject: 'grace', cause, remedy })
  }

  /**
   * Reports the peers that might be missing some of this peer's writes after it has stopped. If all those writes are
   * saved on disk, they are only delayed, so no loss is counted.
   */
  reportUnconfirmed(name: string, unconfirmed: readonly string[], reporter: Reporter, areSaved = false): void {
    if (unconfirmed.length === 0) return
    const others = unconfirmed.length > maxListedPeers ? ` and ${unconfirmed.length - maxListedPeers} others` : ''
    const peers = unconfirmed.slice(0, maxListedPeers).join(', ') + others
    const effect = areSaved ? 'they may be missing some until it restarts' : 'they may be missing some'
    const cause = `${name} has stopped, but ${peers} did not confirm its last writes in time: ${effect}`
    const remedy = 'raise the timeoutMS option of stop(), or check the network if they are considered dead'
    const code = 'ERR_TIMEOUT'
    const count = unconfirmed.length
    const isHandled = this.#hasExplicitTimeout
    if (isHandled) this.#registry.addLoss({ code, cause, remedy })
    reporter.report({
      code,
      subject: 'stop',
      cause,
      remedy,
      lossKind: areSaved ? undefined : 'writes',
      count,
      isHandled,
    })
  }
}
