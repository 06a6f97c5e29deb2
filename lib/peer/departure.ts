import { outsideRequest } from '../common/async/context.js'
import { deferred } from '../common/async/wait.js'
import { afterLong, awaited, type Clock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { Reporter } from '../common/warnings.js'
import type { StopRegistry } from './stop-registry.js'

/** Most peers that an error names. */
const namedMax = 5
/** The part of a stop's timeout that is reserved for confirming the leave. At most half of the timeout is reserved. */
const leaveMs = 1_000

/** One stop of a peer: its time limits, and how the program learns that confirmations are missing. */
export class Departure {
  readonly #clock: Clock
  #timeoutMs: number
  /** The time that running work has to finish. Undefined: the layers are only flushed. */
  #graceMs: number | undefined
  /** Without a grace: the time for the stops that layers have begun themselves. */
  #ownStopsMs = Infinity
  /** When the layers began to stop; undefined until the drain is over. */
  #layersBeganAt: number | undefined
  /** Whether a caller has set the limit. That caller gets an error in place of a warning. */
  #isChecked = false
  #error: TelepathineError | undefined
  /** The part of the timeout that the layers have spent. */
  #spentMs = 0
  #endWait: (() => void) | undefined
  #stopped: Promise<void> | undefined

  constructor(clock: Clock, timeoutMs: number) {
    this.#clock = clock
    this.#timeoutMs = timeoutMs
  }

  /** The time that is left for the leave. */
  get timeoutMs(): number {
    return Math.max(this.#timeoutMs - this.#spentMs, this.#leaveMs)
  }

  /** How long the peer waits for its layers. */
  get layersMs(): number {
    return this.#timeoutMs - this.#leaveMs
  }

  get #leaveMs(): number {
    return Math.min(leaveMs, this.#timeoutMs / 2)
  }

  /** While the peer waits for its layers: the promise of the whole stop. */
  get waiting(): Promise<void> | undefined {
    return this.#endWait && this.#stopped
  }

  /** Whether this stop ends the layers for good. */
  get closesLayers(): boolean {
    return this.#graceMs !== undefined
  }

  /** Whether this stop is still in its drain, or has only been called. */
  get isBeforeLayers(): boolean {
    return this.#layersBeganAt === undefined
  }

  /** A caller gives running work a grace. A later caller can only shorten it, counted from its call. */
  allow(graceMs: number): void {
    const beganAt = this.#layersBeganAt
    const ms = beganAt === undefined ? graceMs : this.#clock.now() - beganAt + graceMs
    if (beganAt === undefined || this.closesLayers) this.#graceMs = Math.min(this.#graceMs ?? Infinity, ms)
    else this.#ownStopsMs = Math.min(this.#ownStopsMs, ms)
  }

  /**
   * Runs the steps of the layers, and calls `stop` when they are done or their time is over. Without steps, `stop` is
   * called at once.
   */
  stopLayers(layers: StopRegistry, stop: () => Promise<void>): Promise<void> {
    const clock = this.#clock
    const beganAt = (this.#layersBeganAt = clock.now())
    const { closesLayers } = this
    const flushed = closesLayers || layers.isLayerFinishing ? undefined : layers.flush(this.layersMs)
    if (flushed?.length === 0) return stop()
    let stopped: Promise<void> | undefined
    let limitBeganAt: number | undefined
    let cancel: (() => void) | undefined
    let isInStep = false
    const isOver = (): boolean => this.#endWait === undefined
    const isGraceOver = (): boolean => isOver() || clock.now() - beganAt >= (this.#graceMs ?? this.#ownStopsMs)
    const spentMs = (): number => clock.now() - (limitBeganAt ?? clock.now())
    const leftMs = (): number => (isOver() ? 0 : Math.max(0, this.layersMs - spentMs()))
    const beginLimit = (): void => {
      limitBeganAt = clock.now()
      if (!isOver()) cancel = afterLong(clock, this.layersMs, () => this.endWait())
    }
    const waits = (function* () {
      if (flushed === undefined) yield* closesLayers ? layers.finish(isGraceOver) : layers.awaitOwnStops(isGraceOver)
      beginLimit()
      yield* closesLayers ? layers.leave(leftMs) : [Promise.allSettled(flushed ?? layers.flush(leftMs()))]
    })()
    const waited = deferred()
    this.#endWait = () => {
      cancel?.()
      this.#endWait = undefined
      // Exhausting the generator runs the remaining steps at once, without their waits.
      if (!isInStep) void Promise.all(waits)
      this.#spentMs = spentMs()
      const exits = closesLayers ? layers.kill() : []
      stopped = exits.length === 0 ? stop() : Promise.all([stop(), ...exits]).then(() => undefined)
      waited.resolve()
    }
    const run = async (): Promise<void> => {
      // Yields first, because user code in a step may call `stop()` again, and must find this stop under way.
      if (flushed === undefined) await Promise.resolve()
      for (;;) {
        isInStep = true
        const { done, value } = waits.next()
        isInStep = false
        if (done === true) return
        await value
      }
    }
    // The steps run outside the caller's context, or they would be aborted with a handler that called `stop()`.
    void outsideRequest(run).finally(() => this.endWait())
    return (this.#stopped = awaited(clock, waited.promise).then(() => {
      this.endWait()
      return stopped
    }))
  }

  /** Stops now, if the peer waits for its layers. */
  endWait(): void {
    this.#endWait?.()
  }

  /** A caller sets the limit, and will call {@link Departure.check}. */
  limit(timeoutMs: number): void {
    this.#timeoutMs = timeoutMs
    this.#isChecked = true
  }

  /** The peer has stopped. `unconfirmed` are the peers that may lack some of its writes. */
  ended(name: string, unconfirmed: readonly string[], reporter: Reporter): void {
    if (unconfirmed.length === 0) return
    const others = unconfirmed.length > namedMax ? ` and ${unconfirmed.length - namedMax} others` : ''
    const peers = unconfirmed.slice(0, namedMax).join(', ') + others
    const cause = `${name} has stopped, but ${peers} did not confirm its last writes in time: they may lack some`
    const remedy = 'raise the option timeoutMS of stop(), or check the network if they count as dead'
    const code = 'ERR_TIMEOUT'
    this.#error = new TelepathineError(code, `${cause}; ${remedy}`)
    const count = unconfirmed.length
    reporter.report({ code, subject: 'stop', cause, remedy, lost: 'writes', count, isHeard: this.#isChecked })
  }

  /** @throws TelepathineError `ERR_TIMEOUT` */
  check(): void {
    if (this.#error !== undefined) throw this.#error
  }
}
