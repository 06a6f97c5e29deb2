/** The one channel for losses and warnings. Each reaches the logger, the metrics, the dashboard and the process. */
import { dropOldest } from './pure/bounded.js'
import { errorCodes, type ErrorCode } from './errors.js'
import { escapeControls, escapeControlsInLines } from './escapes.js'
import { redact } from './secrets.js'
import { errorCodeOf, errorReason } from './thrown.js'
import { systemClock, type Clock } from './time/clock.js'

/** What can be lost: the label `what` of the metric `telepathine_losses_total`. */
export type LossKind =
  | 'writes'
  | 'requests'
  | 'calls'
  | 'pushes'
  | 'jobs'
  | 'dead_letters'
  | 'predecessors'
  | 'leaders'
  | 'states'
  | 'packets'
  | 'messages'
  | 'files'

/** A loss or a warning. */
export interface Report {
  readonly code: ErrorCode
  /** Reports with the same subject and code share a line. */
  readonly subject: string
  /** What has happened. Other peers and the dashboard see this text too. */
  readonly cause: string
  /** What the user can do. May be absent if the cause states the rule that was broken. */
  readonly remedy?: string | undefined
  /** Makes the report a loss. A warning gets one line; a loss gets lines until their counts cover all that was lost. */
  readonly reportLostMessages?: LossKind | undefined
  /** How many things were lost; default 1. */
  readonly count?: number | undefined
  /** The text of an error. It may be private, so it stays in this process. */
  readonly detail?: string | undefined
  /** The process warning shows this error with its stack, in place of the text. */
  readonly error?: Error | undefined
  /**
   * Whether the program has already got an event or a rejection for this report. If so, no process warning is printed.
   */
  readonly isHandled?: boolean | undefined
}

/** The end of the channel at one peer. */
export interface ReportSink {
  /** Called for each report. */
  count(report: Report): void
  /** Called at a bounded rate. The count covers the reports of that subject since their last line. */
  log(report: Report): void
}

/** After a line, further losses of its subject are summed up for so long. */
export const throttleWindowMs = 10_000
/** Most subjects with a line of their own within `quietMs`. Further subjects share one line for each code. */
const maxSubjects = 100
/** Remembered warnings. Beyond this number, warnings can repeat. */
const maxWarned = 1_000

/** Subjects of the warnings that this process has printed. */
const printedSubjects = new Set<string>()

/** Bounds the rate of the reports of one peer, or of those that belong to no peer. */
export class Reporter {
  readonly #clock: Clock
  readonly #sink: ReportSink
  /** The subjects with a line in this quiet time, and the sum of their reports since. */
  readonly #throttled = new Map<string, Report | undefined>()
  readonly #warned = new Set<string>()
  #windowEndsAt = -Infinity
  #cancel: (() => void) | undefined
  #isStopped = false

  constructor(clock: Clock, sink: ReportSink) {
    this.#clock = clock
    this.#sink = sink
  }

  /** Reports a loss or a warning. Never throws. */
  report(report: Report): void {
    const { code, subject, reportLostMessages, count = 1, isHandled = false } = report
    if (count === 0) return
    this.#sink.count(report)
    if (reportLostMessages === undefined && !addIfNew(this.#warned, subject)) return
    const now = this.#clock.now()
    if (now >= this.#windowEndsAt) this.#startWindow()
    const group = `${reportLostMessages} ${code} ${isHandled}`
    const own = `${group} ${subject}`
    const key = this.#throttled.size < maxSubjects || this.#throttled.has(own) ? own : group
    if (!this.#throttled.has(key)) {
      this.#throttled.set(key, undefined)
      return this.#write(report)
    }
    this.#throttled.set(key, { ...report, count: count + (this.#throttled.get(key)?.count ?? 0) })
    // A stopped peer writes the sum in the next turn, because its process may end before a timer fires.
    this.#cancel ??= this.#isStopped
      ? this.#clock.soon(() => this.#startWindow())
      : this.#clock.after(this.#windowEndsAt - now, () => this.#startWindow())
  }

  started(): void {
    this.#isStopped = false
  }

  /** Writes the sums now, because the process may end. */
  stopped(): void {
    this.#isStopped = true
    this.flush()
    processReporter.flush()
  }

  /** Writes the sums now. The next report of each subject gets its line at once. */
  flush(): void {
    this.#startWindow()
    this.#throttled.clear()
  }

  /** Drops the sums, and lets all warnings have a line again. */
  reset(): void {
    this.#throttled.clear()
    this.#warned.clear()
  }

  #startWindow(): void {
    this.#cancel?.()
    this.#cancel = undefined
    this.#windowEndsAt = this.#clock.now() + throttleWindowMs
    const sums = [...this.#throttled].filter((entry): entry is [string, Report] => entry[1] !== undefined)
    this.#throttled.clear()
    for (const [key] of sums) this.#throttled.set(key, undefined)
    for (const [, sum] of sums) this.#write(sum)
  }

  #write(report: Report): void {
    this.#sink.log(report)
    if (
      report.isHandled !== true &&
      (report.reportLostMessages !== undefined || addIfNew(printedSubjects, report.subject))
    )
      printWarning(report)
  }
}

/** The running peers of this process, on real time. */
const peerSinks = new Set<ReportSink>()
/** Reports kept for the next peer that starts, because they may concern that peer's options. */
const earlyReports = new Map<Report, number>()
const maxEarlyReports = 20

const allPeers: ReportSink = {
  count(report) {
    for (const peer of peerSinks) peer.count(report)
  },
  log(report) {
    for (const peer of peerSinks) peer.log(report)
    if (peerSinks.size > 0) return
    earlyReports.set(report, systemClock.now())
    dropOldest(earlyReports, maxEarlyReports)
  },
}

const processReporter = new Reporter(systemClock, allPeers)

/** Reports to all running peers of the process. A report about one peer goes to its `port.reporter`. Never throws. */
export function reportToAll(report: Report): void {
  processReporter.report(report)
}

/** Passes the reports that belong to no peer to `sink`, until the returned function is called. */
export function subscribeToProcessReports(sink: ReportSink): () => void {
  const missed = [...earlyReports].filter(([, at]) => systemClock.now() - at < throttleWindowMs)
  earlyReports.clear()
  for (const [each] of missed) {
    sink.count(each)
    sink.log(each)
  }
  peerSinks.add(sink)
  return () => void peerSinks.delete(sink)
}

/** Reports a probable mistake in a call, once for each `subject`. `cause` states the rule. */
export function warnOnce(subject: string, cause: string, code: ErrorCode = 'ERR_OPTION'): void {
  reportToAll({ code, subject, cause })
}

/** Reports an error without a listener, once for each origin. */
export function warnUnhandledError(error: Error, reporter = processReporter): void {
  const { name, message } = error
  const frames = stackFrames(error)
  const code = errorCodes.find((known) => known === errorCodeOf(error)) ?? 'ERR_HANDLER'
  const subject = frames === '' ? `${name}: ${message}` : frames
  const remedy = 'add a listener for the error event'
  reporter.report({
    code,
    subject,
    cause: 'an error had no listener',
    detail: `${name}: ${errorReason(error)}`,
    remedy,
    error,
  })
}

/** Lets all warnings be printed again. For tests, which share a process. */
export function resetWarnings(): void {
  printedSubjects.clear()
  earlyReports.clear()
  processReporter.reset()
}

/** Cause, detail and remedy in one sentence, without secrets. */
export function formatReport({ cause, detail, remedy }: Pick<Report, 'cause' | 'detail' | 'remedy'>): string {
  return redact(`${cause}${detail === undefined ? '' : `: ${detail}`}${remedy === undefined ? '' : `; ${remedy}`}`)
}

/** The end of a line, for people and programs that add up the losses. */
export function formatReportSuffix({ code, reportLostMessages, count = 1 }: Report): string {
  return reportLostMessages === undefined ? `(${code})` : `(${code}, lost ${reportLostMessages}: ${count})`
}

/** Prints a process warning, and counts nothing. Escapes control characters, because a text may quote an input. */
export function printWarning(report: Report): void {
  const { code, reportLostMessages, error } = report
  if (error === undefined) {
    const text = escapeControlsInLines(
      formatReport({ ...report, detail: report.detail && escapeControls(report.detail) }),
    )
    return process.emitWarning(
      text,
      reportLostMessages === undefined ? { code } : { code, detail: formatReportSuffix(report) },
    )
  }
  const own = errorCodeOf(error)
  const detail = `${escapeControlsInLines(redact(stackFrames(error)))}\n(there is no listener for the error event)`
  process.emitWarning(escapeControlsInLines(redact(errorReason(error))), {
    type: error.name,
    detail,
    ...(typeof own === 'string' && { code: own }),
  })
}

function stackFrames({ stack = '' }: Error): string {
  const lines = stack.split('\n')
  return lines.slice(lines.findIndex((line) => /^\s+at /.test(line))).join('\n')
}

function addIfNew(seen: Set<string>, subject: string): boolean {
  if (seen.has(subject)) return false
  if (seen.size >= maxWarned) seen.clear()
  seen.add(subject)
  return true
}
