import { StepSequence, type SequenceStep } from '../../common/async/step-sequence.js'
import { TimeLimit } from '../../common/async/time-limit.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import type { Reporter } from '../../common/warnings.js'
import type { ShutdownRegistry } from './hooks.js'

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
  /**
   * The shortest `grace` passed to any `stop()` call before the drain ended. If it is undefined, shutdown waits only
   * for the layers to send their pending data, and doesn't close them.
   */
  #graceMs: number | undefined
  /** The grace period, which starts once `drainMS` has elapsed. Later `stop()` calls can shorten it. */
  readonly #gracePeriod: TimeLimit
  #hasExplicitGrace = false
  #timeoutMs: number
  /**
   * When `stop()` was called with the `timeoutMS` option, or Infinity if it wasn't. With that option, a timeout makes
   * `stop()` reject instead of printing a warning.
   */
  #explicitTimeoutSetAt = Infinity
  #timeoutStartedAt = Infinity
  /**
   * How much of an explicit `timeoutMS` was spent waiting for layers that were already shutting down. It is deducted
   * from the time for leaving the cluster, but not from the time that layers get to hand off their state.
   */
  #layerWaitMs = 0
  #drainEndedAt = Infinity
  #stepSequence: StepSequence | undefined
  #timeoutError: TelepathineError | undefined

  constructor(clock: Clock, timeoutMs: number) {
    this.#clock = clock
    this.#gracePeriod = new TimeLimit(clock)
    this.#timeoutMs = timeoutMs
  }

  /**
   * Runs the layers' shutdown hooks, and calls `leave` when they have finished or timed out. All layers complete each
   * step before the next one starts, so that a layer isn't closed while another still needs it.
   */
  stopLayers(layers: ShutdownRegistry, leave: () => Promise<void>): Promise<void> {
    this.#drainEndedAt = this.#clock.now()
    this.#gracePeriod.shorten(this.#graceMs ?? Infinity)

    if (this.closesLayers) {
      const steps = [
        () => layers.finishWork(() => this.#isWaitSkipped || this.#gracePeriod.isOver),
        () => layers.abortWork(),
        () => this.#startTimeout(),
        () => layers.handOffState(this.#remainingLayerBudgetMs),
        () => layers.flush(this.#remainingLayerBudgetMs),
        () => layers.close(),
      ]
      return this.#runSteps(steps, () => Promise.all([...layers.killProcesses(), leave()]))
    }

    if (layers.hasBusyStoppingLayer) {
      const steps = [
        () => [layers.awaitLayerShutdowns(() => (this.#isWaitSkipped ? 0 : this.#remainingLayerWaitMs))],
        () => this.#startTimeout(),
        () => {
          const aborted = this.#remainingLayerWaitMs <= 0 ? layers.abortLayerShutdowns() : []
          return this.#abortFlushAfterGrace(layers, [...aborted, ...layers.flush(this.#remainingLayerBudgetMs)])
        },
      ]
      return this.#runSteps(steps, leave)
    }

    const flushed = layers.flush(this.#layerBudgetMs)
    if (flushed.length === 0) return leave()
    return this.#runSteps([() => this.#startTimeout(), () => this.#abortFlushAfterGrace(layers, flushed)], leave)
  }

  /** Stops waiting for the layers, so that the peer leaves immediately. Does nothing if it isn't waiting. */
  skipLayerWait(): void {
    this.#stepSequence?.fastForward()
  }

  /** The promise for the entire shutdown, or undefined if the peer isn't waiting for its layers. */
  get pendingPromise(): Promise<void> | undefined {
    return this.#isWaitSkipped ? undefined : this.#stepSequence?.ended
  }

  /** Whether this shutdown closes the layers permanently. */
  get closesLayers(): boolean {
    return this.#graceMs !== undefined
  }

  /**
   * Whether this shutdown has yet to start stopping the layers, because it is still draining or was only just
   * requested.
   */
  get isLayerStopPending(): boolean {
    return this.#drainEndedAt === Infinity
  }

  /** The time remaining for leaving the cluster. */
  get timeoutMs(): number {
    return Math.max(this.#timeoutMs - this.#layerWaitMs - this.#spentMs, this.#timeoutMs - this.#layerBudgetMs)
  }

  /**
   * Applies an explicit `grace`. It is measured from this call or from the end of the drain, whichever is later. If
   * several callers pass one, the earliest deadline wins.
   */
  setGrace(graceMs: number): void {
    this.#hasExplicitGrace = true
    if (this.isLayerStopPending) this.#graceMs = Math.min(this.#graceMs ?? Infinity, graceMs)
    else this.#gracePeriod.shorten(graceMs)
  }

  /**
   * Applies an explicit `timeoutMS`, whose caller must later call {@link PeerShutdown.throwIfUnconfirmed}. If several
   * callers pass one, the earliest deadline wins.
   */
  setExplicitTimeout(timeoutMs: number): void {
    const now = this.#clock.now()
    if (now + timeoutMs >= this.#explicitTimeoutSetAt + this.#timeoutMs) return
    this.#timeoutMs = timeoutMs
    this.#explicitTimeoutSetAt = now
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
    this.#timeoutError = new TelepathineError(code, `${cause}; ${remedy}`)
    const count = unconfirmed.length
    const isHandled = this.#explicitTimeoutSetAt < Infinity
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

  /** @throws TelepathineError `ERR_TIMEOUT` if other peers didn't acknowledge this peer's last writes in time */
  throwIfUnconfirmed(): void {
    if (this.#timeoutError !== undefined) throw this.#timeoutError
  }

  #runSteps(steps: SequenceStep[], last: () => Promise<unknown>): Promise<void> {
    this.#stepSequence = new StepSequence(this.#clock, steps, last)
    return this.#stepSequence.ended
  }

  /**
   * Schedules the layers' `abortFlush` hooks for the end of the grace period, and returns `flushed` unchanged. A flush
   * waits for running entity methods, so this lets a later `stop()` call limit that wait by passing `grace`.
   */
  #abortFlushAfterGrace(layers: ShutdownRegistry, flushed: Promise<unknown>[]): Promise<unknown>[] {
    this.#stepSequence?.onDoneWaiting(this.#gracePeriod.onEnd(() => layers.abortFlush()))
    return flushed
  }

  #startTimeout(): void {
    this.#timeoutStartedAt = this.#clock.now()
    this.#layerWaitMs = Math.max(0, this.#timeoutStartedAt - this.#overallTimeoutStartedAt)
    this.#stepSequence?.onDoneWaiting(
      setLongTimeout(this.#clock, this.#remainingLayerBudgetMs, () => this.skipLayerWait()),
    )
  }

  /**
   * The start time of the overall shutdown timeout, or Infinity if there is none. There is one only if `stop()` was
   * called with `timeoutMS` but without `grace`. It also covers the wait for layers that were already shutting down.
   */
  get #overallTimeoutStartedAt(): number {
    return this.#hasExplicitGrace ? Infinity : Math.max(this.#drainEndedAt, this.#explicitTimeoutSetAt)
  }

  /**
   * The remaining time to wait for layers that were already shutting down. None of it is reserved for the later state
   * handoff, because a reserve would abort work that could still finish within the timeout.
   */
  get #remainingLayerWaitMs(): number {
    return Math.min(this.#gracePeriod.leftMs, this.#overallTimeoutStartedAt + this.#timeoutMs - this.#clock.now())
  }

  get #isWaitSkipped(): boolean {
    return this.#stepSequence?.isDoneWaiting === true
  }

  /** The part of the shutdown timeout that the layers may use. The rest is reserved for leaving the cluster. */
  get #layerBudgetMs(): number {
    return this.#timeoutMs - Math.min(reservedForLeaveMs, this.#timeoutMs / 2)
  }

  get #remainingLayerBudgetMs(): number {
    return this.#isWaitSkipped ? 0 : Math.max(0, this.#layerBudgetMs - this.#spentMs)
  }

  get #spentMs(): number {
    return Math.max(0, this.#clock.now() - this.#timeoutStartedAt)
  }
}
