import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import { shortErrorMessage } from '../../peer/health/problems.js'
import type { PeerPort } from '../../peer/port.js'
import { RejectionReason } from '../wire/frame.js'
import { toRejection } from './handler.js'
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
    const isHandled = !hasStarted && !this.#isReportedByStop(code) && this.#emit(new TelepathineError(code, cause))
    this.#port.reporter.report({ code, subject, cause, remedy, lossKind: 'pushes', isHandled })
  }

  reportHandlerError(push: IncomingCall, thrown: unknown): void {
    const { service, session, signal } = push
    if (this.#isReportedByStop(errorCodeOf(signal.reason))) return
    const name = JSON.stringify(service.name)
    const isInvalid = isInvalidInput(thrown)
    const fix = isInvalid ? 'fix the sender' : 'catch errors in the handler'
    const code = isInvalid ? 'ERR_VALUE' : 'ERR_HANDLER'
    const cause = isInvalid
      ? `${name} rejected the input of a push from ${session.name}`
      : `the handler of ${name} threw for a push from ${session.name}`
    const detail = shortErrorMessage(thrown)
    // A worker app's listener needn't respond to a push, so it may have finished long before an abort or an exit.
    const isCutShort = signal.aborted || toRejection(thrown) === RejectionReason.lost
    const mayHaveFinished = isCutShort && this.#port.shutdown.unconfirmableWork.has(push)
    const isHandled =
      mayHaveFinished || this.#emit(new TelepathineError(code, `${cause}: ${detail}`, { cause: thrown }))
    // `reportLost` has already logged and counted an aborted push.
    if (signal.aborted) return
    const remedy = `a push is not repeated: ${fix}, or use request() or enqueue()`
    this.#port.reporter.report({ code, subject: service.name, cause, detail, remedy, lossKind: 'pushes', isHandled })
  }

  #emit(error: TelepathineError): boolean {
    return this.#port.announcer.announce('error', error)
  }

  /** Whether a push that ended with this code makes a pending `stop()` reject. */
  #isReportedByStop(code: unknown): boolean {
    return code === 'ERR_STOPPED' && (!this.#port.isRunning || this.#port.shutdown.losses !== undefined)
  }
}
