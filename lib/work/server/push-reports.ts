import type { TelepathineError } from '../../common/errors.js'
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
    this.#port.reporter.report({ code, subject, cause, remedy, lossKind: 'pushes' })
  }

  reportHandlerError({ service, session, signal }: IncomingCall, thrown: unknown): void {
    // `reportLost` has already reported an aborted push.
    if (signal.aborted) return
    const name = JSON.stringify(service.name)
    const isInvalid = isInvalidInput(thrown)
    const fix = isInvalid ? 'fix the sender' : 'catch errors in the handler'
    this.#port.reporter.report({
      code: isInvalid ? 'ERR_VALUE' : 'ERR_HANDLER',
      lossKind: 'pushes',
      // Don't print a process warning, because the error came from the application's own code.
      isHandled: true,
      subject: service.name,
      cause: isInvalid
        ? `${name} rejected the input of a push from ${session.name}`
        : `the handler of ${name} threw for a push from ${session.name}`,
      detail: shortErrorMessage(thrown),
      remedy: `a push is not repeated: ${fix}, or use request() or enqueue()`,
    })
  }
}
