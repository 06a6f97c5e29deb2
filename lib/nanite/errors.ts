import { createDebug } from '../common/debug.js'
import { type Reporter, warnUnhandledError } from '../common/warnings.js'
import type { ErrorCode } from '../common/errors.js'
import { getPeerPort } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { CallError, type CallErrorDetails } from '../work/errors.js'
import type { WireRequest } from './wire.js'
import { toError } from '../common/thrown.js'

const log = createDebug('telepathine:nanite')

/**
 * Emitted as an `error` event on the peer when a push, or a request without a callback, didn't run or might not have
 * finished. `code` gives the reason, and `peer` identifies the agent. If `maybeExecuted` is `false`, you can resend the
 * push without the risk of running it twice.
 */
export class LostPushError extends CallError {
  /** The route that the push was sent to. */
  readonly type: string
  /** The payload as it was when the push was sent. */
  readonly payload: unknown
  /** The push's {@link Deliverable.token}. The mapper and the agent can both report the same push. */
  readonly token: string

  /** @internal */
  constructor({ type, payload, token }: WireRequest, code: ErrorCode, reason: string, details: CallErrorDetails) {
    const what = details.maybeExecuted === true ? 'may have been lost' : 'did not run'
    super(code, `a push of ${JSON.stringify(type)} ${what}: ${reason}`, details)
    this.type = type
    this.payload = payload
    this.token = token
  }
}

/**
 * Emits errors as `error` events on a peer. Lost pushes, and errors that have no listener, are also passed to the
 * peer's `Reporter`, which handles warnings.
 */
export class PeerErrorReporter {
  readonly #peer: Telepathine
  readonly #reporter: Reporter

  constructor(peer: Telepathine) {
    this.#peer = peer
    this.#reporter = getPeerPort(peer).reporter
  }

  /** Reports a lost push, or an exception thrown by user code. Never throws. */
  report(thrown: unknown): void {
    const error = toError(thrown)
    log('error: %O', error)
    const isHandled = this.#peer.listeners('error').length > 0
    if (error instanceof LostPushError) {
      const { code, type: subject, message: cause } = error
      const remedy = 'a listener for the error event receives each one, and can push it again'
      this.#reporter.report({ code, subject, cause, remedy, lossKind: 'pushes', isHandled })
    } else if (!isHandled) warnUnhandledError(error, this.#reporter)
    if (isHandled) getPeerPort(this.#peer).announcer.announce('error', error)
  }
}
