import { StepSequence, type SequenceStep } from '../../common/async/step-sequence.js'
import { TimeLimit } from '../../common/async/time-limit.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import type { Reporter } from '../../common/warnings.js'
import type { ShutdownRegistry } from './hooks.js'

/** Most peers that an error names. */
const maxListedPeers = 5
/** The part of a stop's timeout that is reserved for confirming the leave. At most half of the timeout is reserved. */
const leaveReserveMs = 1_000

/** One stop of a peer: its steps, their time limits, and how the program learns that confirmations are missing. */
export class PeerShutdown {
  readonly #clock: Clock
  /** The shortest grace that was named before the end of the drain. Undefined: the layers are only flushed. */
  #graceMs: number | undefined
  /** Runs from the end of the drain. Later callers can shorten it. */
  readonly #grace: TimeLimit
  #hasExplicitGrace = false
  #timeoutMs: number
  /** When a caller named the timeout, or else Infinity. That caller gets an error in place of a warning. */
  #explicitTimeoutSetAt = Infinity
  #timeoutStartedAt = Infinity
  /** What the layers' own stops have used of a named timeout. It shortens the leave, but not the hand-over. */
  #layerWaitMs = 0
  #drainEndedAt = Infinity
  #sequence: StepSequence | undefined
  #error: TelepathineError | undefined

  constructor(clock: Clock, timeoutMs: number) {
    this.#clock = clock
    this.#grace = new TimeLimit(clock)
    this.#timeoutMs = timeoutMs
  }

  /**
   * Runs the steps of the layers, and calls `leave` when they are done or their time is over. All layers finish one
   * step before the next, so that no layer loses another too early.
   */
  stopLayers(layers: ShutdownRegistry, leave: () => Promise<void>): Promise<void> {
    this.#drainEndedAt = this.#clock.now()
    this.#grace.shorten(this.#graceMs ?? Infinity)

    if (this.closesLayers) {
      const steps = [
        () => layers.finishWork(() => this.#isWaitSkipped || this.#grace.isOver),
        () => layers.abortWork(),
        () => this.#startTimeout(),
        () => layers.handOffState(this.#layerBudgetLeftMs),
        () => layers.flush(this.#layerBudgetLeftMs),
        () => layers.close(),
      ]
      return this.#run(steps, () => Promise.all([...layers.killProcesses(), leave()]))
    }

    if (layers.hasBusyStoppingLayer) {
      const steps = [
        () => [layers.awaitLayerShutdowns(() => (this.#isWaitSkipped ? 0 : this.#layerShutdownsLeftMs))],
        () => this.#startTimeout(),
        () => {
          const aborted = this.#layerShutdownsLeftMs <= 0 ? layers.abortLayerShutdowns() : []
          return this.#abortFlushAfterGrace(layers, [...aborted, ...layers.flush(this.#layerBudgetLeftMs)])
        },
      ]
      return this.#run(steps, leave)
    }

    const flushed = layers.flush(this.#layerBudgetMs)
    if (flushed.length === 0) return leave()
    return this.#run([() => this.#startTimeout(), () => this.#abortFlushAfterGrace(layers, flushed)], leave)
  }

  /** Leaves now, if the peer waits for its layers. */
  skipLayerWait(): void {
    this.#sequence?.fastForward()
  }

  /** While the peer waits for its layers: the promise of the whole stop. */
  get pending(): Promise<void> | undefined {
    return this.#isWaitSkipped ? undefined : this.#sequence?.ended
  }

  /** Whether this stop ends the layers for good. */
  get closesLayers(): boolean {
    return this.#graceMs !== undefined
  }

  /** Whether this stop is still in its drain, or has only been called. */
  get isBeforeLayers(): boolean {
    return this.#drainEndedAt === Infinity
  }

  /** The time that is left for the leave. */
  get timeoutMs(): number {
    return Math.max(this.#timeoutMs - this.#layerWaitMs - this.#spentMs, this.#timeoutMs - this.#layerBudgetMs)
  }

  /** A caller names a grace. It counts from that call or from the end of the drain, and the earliest end wins. */
  setGrace(graceMs: number): void {
    this.#hasExplicitGrace = true
    if (this.isBeforeLayers) this.#graceMs = Math.min(this.#graceMs ?? Infinity, graceMs)
    else this.#grace.shorten(graceMs)
  }

  /** A caller names the timeout, and will call {@link Departure.check}. The earliest end wins here too. */
  setExplicitTimeout(timeoutMs: number): void {
    const now = this.#clock.now()
    if (now + timeoutMs >= this.#explicitTimeoutSetAt + this.#timeoutMs) return
    this.#timeoutMs = timeoutMs
    this.#explicitTimeoutSetAt = now
  }

  /**
   * The peer has stopped. `unconfirmed` are the peers that may lack some of its writes. If those are all on its disk,
   * they are only delayed, which is no loss.
   */
  reportUnconfirmed(name: string, unconfirmed: readonly string[], reporter: Reporter, areSaved = false): void {
    if (unconfirmed.length === 0) return
    const others = unconfirmed.length > maxListedPeers ? ` and ${unconfirmed.length - maxListedPeers} others` : ''
    const peers = unconfirmed.slice(0, maxListedPeers).join(', ') + others
    const effect = areSaved ? 'they may be missing some until it restarts' : 'they may be missing some'
    const cause = `${name} has stopped, but ${peers} did not confirm its last writes in time: ${effect}`
    const remedy = 'raise the timeoutMS option of stop(), or check the network if they are considered dead'
    const code = 'ERR_TIMEOUT'
    this.#error = new TelepathineError(code, `${cause}; ${remedy}`)
    const count = unconfirmed.length
    const isHandled = this.#explicitTimeoutSetAt < Infinity
    reporter.report({
      code,
      subject: 'stop',
      cause,
      remedy,
      reportLostMessages: areSaved ? undefined : 'writes',
      count,
      isHandled,
    })
  }

  /** @throws TelepathineError `ERR_TIMEOUT` */
  throwIfUnconfirmed(): void {
    if (this.#error !== undefined) throw this.#error
  }

  #run(steps: SequenceStep[], last: () => Promise<unknown>): Promise<void> {
    this.#sequence = new StepSequence(this.#clock, steps, last)
    return this.#sequence.ended
  }

  /** A flush waits for the methods of entities. A later stop can still name a grace for them. */
  #abortFlushAfterGrace(layers: ShutdownRegistry, flushed: Promise<unknown>[]): Promise<unknown>[] {
    this.#sequence?.onDoneWaiting(this.#grace.onEnd(() => layers.abortFlush()))
    return flushed
  }

  #startTimeout(): void {
    this.#timeoutStartedAt = this.#clock.now()
    this.#layerWaitMs = Math.max(0, this.#timeoutStartedAt - this.#overallTimeoutStartedAt)
    this.#sequence?.onDoneWaiting(setLongTimeout(this.#clock, this.#layerBudgetLeftMs, () => this.skipLayerWait()))
  }

  /** A timeout that is named without a grace includes the wait for the layers' own stops. Otherwise Infinity. */
  get #overallTimeoutStartedAt(): number {
    return this.#hasExplicitGrace ? Infinity : Math.max(this.#drainEndedAt, this.#explicitTimeoutSetAt)
  }

  /** Nothing is reserved for the hand-over, as that would abort work that fits into the timeout. */
  get #layerShutdownsLeftMs(): number {
    return Math.min(this.#grace.leftMs, this.#overallTimeoutStartedAt + this.#timeoutMs - this.#clock.now())
  }

  get #isWaitSkipped(): boolean {
    return this.#sequence?.isDoneWaiting === true
  }

  /** The part of the timeout that the layers may use. */
  get #layerBudgetMs(): number {
    return this.#timeoutMs - Math.min(leaveReserveMs, this.#timeoutMs / 2)
  }

  get #layerBudgetLeftMs(): number {
    return this.#isWaitSkipped ? 0 : Math.max(0, this.#layerBudgetMs - this.#spentMs)
  }

  get #spentMs(): number {
    return Math.max(0, this.#clock.now() - this.#timeoutStartedAt)
  }
}
