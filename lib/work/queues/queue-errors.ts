import { redactedError } from '../../common/arguments.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { formatReport, type Report } from '../../common/warnings.js'
import type { PeerPort } from '../../peer/port.js'

const maxSubjects = 1_000

/** Reports problems with a peer's queue that cause wrong results, but that no call can reject with. */
export class QueueErrorReporter {
  readonly #port: PeerPort
  readonly #emittedSubjects = new Set<string>()

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Logs a report, and emits it as an `error` event unless one with the same subject has been emitted. */
  report(report: Report): void {
    const { reporter, announcer } = this.#port
    // Log it first, because a listener might exit the process.
    reporter.report(report)
    if (this.#emittedSubjects.has(report.subject)) return
    dropOldest(this.#emittedSubjects.add(report.subject), maxSubjects)
    announcer.announce('error', redactedError(report.code, formatReport(report)))
  }
}
