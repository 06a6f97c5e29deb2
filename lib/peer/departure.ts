import { Sequence, type SequenceStep } from '../common/async/sequence.js'
import { TimeLimit } from '../common/async/time-limit.js'
import { afterLong, type Clock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { Reporter } from '../common/warnings.js'
import type { StopRegistry } from './stop-registry.js'

/** Most peers that an error names. */
const namedMax = 5
/** The part of a stop's timeout that is reserved for confirming the leave. At most half of the timeout is reserved. */
const leaveMs = 1_000

/** One stop of a peer: its steps, their time limits, and how the program learns that confirmations are missing. */
export class Departure {
  readonly #clock: Clock
  /** The shortest grace that was named before the end of the drain. Undefined: the layers are only flushed. */
  #graceMs: number | undefined
  /** Runs from the end of the drain. Later callers can shorten it. */
  readonly #grace: TimeLimit
  #isGraceNamed = false
  #timeoutMs: number
  /** When a caller named the timeout, or else Infinity. That caller gets an error in place of a warning. */
  #timeoutNamedAt = Infinity
  #timeoutBeganAt = Infinity
  /** What the layers' own stops have used of a named timeout. It shortens the leave, but not the hand-over. */
  #waitedMs = 0
  #drainEndedAt = Infinity
  #sequence: Sequence | undefined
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
  stopLayers(layers: StopRegistry, leave: () => Promise<void>): Promise<void> {
    this.#drainEndedAt = this.#clock.now()
    this.#grace.shorten(this.#graceMs ?? Infinity)

    if (this.closesLayers) {
      const steps = [
        () => layers.finish(() => this.#isCut || this.#grace.isOver),
        () => layers.abort(),
        () => this.#beginTimeout(),
        () => layers.handOver(this.#layersLeftMs),
        () => layers.flush(this.#layersLeftMs),
        () => layers.close(),
      ]
      return this.#run(steps, () => Promise.all([...layers.kill(), leave()]))
    }

    if (layers.isLayerFinishing) {
      const steps = [
        () => [layers.awaitOwnStops(() => (this.#isCut ? 0 : this.#ownStopsLeftMs))],
        () => this.#beginTimeout(),
        () => {
          const aborted = this.#ownStopsLeftMs <= 0 ? layers.abortOwnStops() : []
          return this.#withinGrace(layers, [...aborted, ...layers.flush(this.#layersLeftMs)])
        },
      ]
      return this.#run(steps, leave)
    }

    const flushed = layers.flush(this.#layersMs)
    if (flushed.length === 0) return leave()
    return this.#run([() => this.#beginTimeout(), () => this.#withinGrace(layers, flushed)], leave)
  }

  /** Leaves now, if the peer waits for its layers. */
  endWait(): void {
    this.#sequence?.cut()
  }

  /** While the peer waits for its layers: the promise of the whole stop. */
  get waiting(): Promise<void> | undefined {
    return this.#isCut ? undefined : this.#sequence?.ended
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
    return Math.max(this.#timeoutMs - this.#waitedMs - this.#spentMs, this.#timeoutMs - this.#layersMs)
  }

  /** A caller names a grace. It counts from that call or from the end of the drain, and the earliest end wins. */
  allow(graceMs: number): void {
    this.#isGraceNamed = true
    if (this.isBeforeLayers) this.#graceMs = Math.min(this.#graceMs ?? Infinity, graceMs)
    else this.#grace.shorten(graceMs)
  }

  /** A caller names the timeout, and will call {@link Departure.check}. The earliest end wins here too. */
  limit(timeoutMs: number): void {
    const now = this.#clock.now()
    if (now + timeoutMs >= this.#timeoutNamedAt + this.#timeoutMs) return
    this.#timeoutMs = timeoutMs
    this.#timeoutNamedAt = now
  }

  /**
   * The peer has stopped. `unconfirmed` are the peers that may lack some of its writes. If those are all on its disk,
   * they are only delayed, which is no loss.
   */
  ended(name: string, unconfirmed: readonly string[], reporter: Reporter, areSaved = false): void {
    if (unconfirmed.length === 0) return
    const others = unconfirmed.length > namedMax ? ` and ${unconfirmed.length - namedMax} others` : ''
    const peers = unconfirmed.slice(0, namedMax).join(', ') + others
    const effect = areSaved ? 'they may be missing some until it restarts' : 'they may be missing some'
    const cause = `${name} has stopped, but ${peers} did not confirm its last writes in time: ${effect}`
    const remedy = 'raise the timeoutMS option of stop(), or check the network if they are considered dead'
    const code = 'ERR_TIMEOUT'
    this.#error = new TelepathineError(code, `${cause}; ${remedy}`)
    const count = unconfirmed.length
    const isHeard = this.#timeoutNamedAt < Infinity
    reporter.report({ code, subject: 'stop', cause, remedy, lost: areSaved ? undefined : 'writes', count, isHeard })
  }

  /** @throws TelepathineError `ERR_TIMEOUT` */
  check(): void {
    if (this.#error !== undefined) throw this.#error
  }

  #run(steps: SequenceStep[], last: () => Promise<unknown>): Promise<void> {
    this.#sequence = new Sequence(this.#clock, steps, last)
    return this.#sequence.ended
  }

  /** A flush waits for the methods of entities. A later stop can still name a grace for them. */
  #withinGrace(layers: StopRegistry, flushed: Promise<unknown>[]): Promise<unknown>[] {
    this.#sequence?.onCut(this.#grace.onEnd(() => layers.abortFlush()))
    return flushed
  }

  #beginTimeout(): void {
    this.#timeoutBeganAt = this.#clock.now()
    this.#waitedMs = Math.max(0, this.#timeoutBeganAt - this.#soleTimeoutBeganAt)
    this.#sequence?.onCut(afterLong(this.#clock, this.#layersLeftMs, () => this.endWait()))
  }

  /** A timeout that is named without a grace includes the wait for the layers' own stops. Otherwise Infinity. */
  get #soleTimeoutBeganAt(): number {
    return this.#isGraceNamed ? Infinity : Math.max(this.#drainEndedAt, this.#timeoutNamedAt)
  }

  /** Nothing is reserved for the hand-over, as that would abort work that fits into the timeout. */
  get #ownStopsLeftMs(): number {
    return Math.min(this.#grace.leftMs, this.#soleTimeoutBeganAt + this.#timeoutMs - this.#clock.now())
  }

  get #isCut(): boolean {
    return this.#sequence?.isCut === true
  }

  /** The part of the timeout that the layers may use. */
  get #layersMs(): number {
    return this.#timeoutMs - Math.min(leaveMs, this.#timeoutMs / 2)
  }

  get #layersLeftMs(): number {
    return this.#isCut ? 0 : Math.max(0, this.#layersMs - this.#spentMs)
  }

  get #spentMs(): number {
    return Math.max(0, this.#clock.now() - this.#timeoutBeganAt)
  }
}
