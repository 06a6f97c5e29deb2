import { outsideRequest } from '../common/async/context.js'
import { createDebug } from '../common/debug.js'
import { warnUnheard } from '../common/warnings.js'
import type { Clock } from '../common/time/clock.js'
import type { ErrorCode } from '../common/errors.js'
import { portOf } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { CallError, type CallErrorDetails } from '../work/errors.js'
import type { WireRequest } from './wire.js'

const log = createDebug('telepathine:nanite')

/** Losses within this time share a warning, unless their number has grown tenfold. */
const quietMs = 10_000

/**
 * A push, or a request without a callback, that did not run or may not have finished. It is an `error` event of the
 * peer. `code` gives the reason, `peer` the agent, and `maybeExecuted` is false if another push cannot run it twice.
 */
export class LostPushError extends CallError {
  /** The route. */
  readonly type: string
  /** The payload as it was at the time of the push. */
  readonly payload: unknown
  /** The token, as in {@link Deliverable.token}. Mapper and agent may both report a push. */
  readonly token: string

  /** @internal */
  constructor({ type, payload, token }: WireRequest, code: ErrorCode, why: string, details: CallErrorDetails) {
    const what = details.maybeExecuted === true ? 'may be lost' : 'did not run'
    super(code, `a push of ${JSON.stringify(type)} ${what}: ${why}`, details)
    this.type = type
    this.payload = payload
    this.token = token
  }
}

/** Reports errors as `error` events of a peer, and without a listener as process warnings. */
export class Reporter {
  readonly #peer: Telepathine
  readonly #clock: Clock
  #unheardLosses = 0
  #warnedLosses = 0
  #warnedAt = -Infinity

  constructor(peer: Telepathine) {
    this.#peer = peer
    this.#clock = portOf(peer).clock
  }

  /** Reports a loss, or an exception in user code. Never throws. */
  report(thrown: unknown): void {
    const error = asError(thrown)
    log('error: %O', error)
    if (this.#peer.listeners('error').length === 0) {
      if (error instanceof LostPushError) this.#warnOfLoss(error)
      else warnUnheard(error)
      return
    }
    try {
      outsideRequest(() => this.#peer.emit('error', error))
    } catch (inListener) {
      warnUnheard(asError(inListener))
    }
  }

  #warnOfLoss({ message, code }: LostPushError): void {
    const count = ++this.#unheardLosses
    const now = this.#clock.now()
    if (now - this.#warnedAt < quietMs && count < 10 * this.#warnedLosses) return
    this.#warnedAt = now
    this.#warnedLosses = count
    const detail = `(${count} so far; a listener for the event error receives each one)`
    process.emitWarning(message, { code, detail })
  }
}

function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown), { cause: thrown })
}
