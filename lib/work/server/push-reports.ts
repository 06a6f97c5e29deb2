import { TelepathineError } from '../../common/errors.js'
import { shortErrorMessage } from '../../peer/health/problems.js'
import type { PeerPort } from '../../peer/port.js'
import type { IncomingCall } from './incoming.js'
import { isInvalidInput } from './validation.js'
import { addLostPush, getGraceRemedy } from '../../peer/shutdown/aborted.js'

/** Reports failures of pushes that were already accepted, because their callers have no way to learn of them. */
export class PushFailureReporter {
  readonly #port: PeerPort
  readonly #counts: { dropped: number }

  constructor(port: PeerPort, counts: { dropped: number }) {
    this.#port = port
    this.#counts = counts
  }

  /**
   * Reports a push that was ended by its deadline or by a shutdown, either before its handler started or while it was
   * running.
   */
  reportLost(push: IncomingCall, { code, message }: TelepathineError): void {
    const { service, session, hasStarted } = push
    if (code === 'ERR_STOPPED') addLostPush(this.#port, service.name, push, service.layer)
    if (!hasStarted) this.#counts.dropped++
    const outcome = hasStarted ? 'aborted in its handler' : 'dropped before it ran'
    const cause = `a push of ${JSON.stringify(service.name)} from ${session.name} was ${outcome}: ${message}`
    const fix = code === 'ERR_TIMEOUT' ? 'raise its timeout' : getGraceRemedy(this.#port)
    const remedy = `${fix}, or use enqueue()`
    const subject = `${service.name} ${hasStarted ? 'aborted' : 'dropped'}`
    // A running handler gets the abort signal and may still finish, so its push is lost only if it throws.
    const isHandled =
      !hasStarted && !this.#isStopping && this.#port.announcer.announce('error', new TelepathineError(code, cause))
    this.#port.reporter.report({ code, subject, cause, remedy, lossKind: 'pushes', isHandled })
  }

  reportHandlerError(push: IncomingCall, thrown: unknown): void {
    const { service, session, signal } = push
    // A worker app's listener needn't respond to a push, so its abort isn't a loss.
    if (signal.aborted && (this.#isStopping || this.#port.shutdown.unconfirmableWork.has(push))) return
    const name = JSON.stringify(service.name)
    const isInvalid = isInvalidInput(thrown)
    const fix = isInvalid ? 'fix the sender' : 'catch errors in the handler'
    const code = isInvalid ? 'ERR_VALUE' : 'ERR_HANDLER'
    const cause = isInvalid
      ? `${name} rejected the input of a push from ${session.name}`
      : `the handler of ${name} threw for a push from ${session.name}`
    const detail = shortErrorMessage(thrown)
    const error = new TelepathineError(code, `${cause}: ${detail}`, { cause: thrown })
    const isHandled = this.#port.announcer.announce('error', error)
    // `reportLost` has already logged and counted an aborted push.
    if (signal.aborted) return
    const remedy = `a push is not repeated: ${fix}, or use request() or enqueue()`
    this.#port.reporter.report({ code, subject: service.name, cause, detail, remedy, lossKind: 'pushes', isHandled })
  }

  /** `stop()` reports the pushes that it cuts short. */
  get #isStopping(): boolean {
    return !this.#port.isRunning || this.#port.shutdown.losses !== undefined
  }
}
