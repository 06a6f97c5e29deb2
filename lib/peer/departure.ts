import { deferred } from '../common/async/wait.js'
import { afterLong, awaited, type Clock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { Reporter } from '../common/warnings.js'

/** Most peers that an error names. */
const namedMax = 5
/** The end of a stop's time that layers cannot use up, so that the leave can be confirmed. At most half of it. */
const leaveMs = 1_000

/** One stop of a peer: how long it waits for confirmations, and how the program learns that some are missing. */
export class Departure {
  #timeoutMs: number
  /** Whether a caller has set the limit. It then gets an error in place of a warning. */
  #isChecked = false
  #error: TelepathineError | undefined
  /** Time spent waiting for the layers. */
  #spentMs = 0
  #endWait: (() => void) | undefined
  #stopped: Promise<void> | undefined

  constructor(timeoutMs: number) {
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

  /** Calls `stop` when the promises of the layers have settled or their time is over; without any, at once. */
  waitFor(pending: readonly Promise<unknown>[], clock: Clock, stop: () => Promise<void>): Promise<void> {
    if (pending.length === 0) return stop()
    const startedAt = clock.now()
    let stopped: Promise<void> | undefined
    const waited = deferred()
    const cancel = afterLong(clock, this.layersMs, () => this.endWait())
    this.#endWait = () => {
      cancel()
      this.#endWait = undefined
      this.#spentMs = clock.now() - startedAt
      stopped = stop()
      waited.resolve()
    }
    void Promise.allSettled(pending).then(() => this.endWait())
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
    const remedy = 'raise the option timeoutMS of stop()'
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
