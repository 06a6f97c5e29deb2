/**
 * Reports data losses and warnings to the logger, the metrics, the dashboard and `process.emitWarning`. Warnings that
 * imitate Node.js, such as `MaxListenersExceededWarning`, bypass this module.
 */
import { dropOldest } from './pure/bounded.js'
import { errorCodes, type ErrorCode } from './errors.js'
import { escapeControls, escapeControlsInLines } from './escapes.js'
import { redact, truncateIfHuge } from './secrets.js'
import { errorCodeOf, errorProperty, errorReason } from './thrown.js'
import { systemClock, type Clock } from './time/clock.js'

/** The kinds of things that can be lost, as used in the `what` label of the `telepathine_losses_total` metric. */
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

/** A report of lost data or work, or a warning. */
export interface Report {
  readonly code: ErrorCode
  /** The deduplication key. Reports with the same subject and code are combined into one log line. */
  readonly subject: string
  /** What has happened. Other peers and the dashboard see this text too. */
  readonly cause: string
  /** What the user can do. It can be omitted if the cause states the rule that was broken. */
  readonly remedy?: string | undefined
  /**
   * What was lost, or undefined if the report is only a warning. A warning is logged once. Repeated losses are
   * aggregated and logged again, so that the logged counts add up to the total.
   */
  readonly lossKind?: LossKind | undefined
  /** The number of things lost. Default: 1. */
  readonly count?: number | undefined
  /** An error message. It might be sensitive, so it is only logged or printed, and never sent to other peers. */
  readonly detail?: string | undefined
  /** If set, the process warning shows this error and its stack instead of the report's text. */
  readonly error?: Error | undefined
  /**
   * Whether the application has already been notified by an event or a rejection. If so, no process warning is printed.
   */
  readonly isHandled?: boolean | undefined
}

/** Receives reports on behalf of one peer. */
export interface ReportSink {
  /** Called for every report, without throttling, to update the metrics. */
  recordReport(report: Report): void
  /**
   * Logs a report. Calls are throttled, so `count` is the total of all reports with the same `subject` since the
   * previous call.
   */
  log(report: Report): void
}

/** After a loss is logged, additional losses with the same subject are aggregated for this long. */
export const throttleWindowMs = 10_000
/**
 * Maximum number of distinct `subject` values that are logged individually per `throttleWindowMs`. Any other reports
 * share one log line per error code.
 */
const maxSubjects = 100
/** Maximum number of warnings remembered for deduplication. Beyond it, warnings can repeat. */
const maxRememberedWarnings = 1_000

/** The `subject` of each warning that this process has printed, so that none is printed twice. */
const printedSubjects = new Set<string>()

/** Deduplicates and throttles the reports of one peer, or the reports that don't belong to any peer. */
export class Reporter {
  readonly #clock: Clock
  readonly #sink: ReportSink
  /**
   * The throttling state for each report key that was logged in the current window. The value aggregates the reports
   * that have been suppressed since that log line, or is undefined if there were none.
   */
  readonly #throttledReports = new Map<string, Report | undefined>()
  readonly #loggedWarnings = new Set<string>()
  #windowEndsAt = -Infinity
  #cancelTimer: (() => void) | undefined
  #isStopped = false

  constructor(clock: Clock, sink: ReportSink) {
    this.#clock = clock
    this.#sink = sink
  }

  /** Reports a loss or a warning. Never throws. */
  report(report: Report): void {
    const { code, subject, lossKind, count = 1, isHandled = false } = report
    if (count === 0) return
    this.#sink.recordReport(report)
    if (lossKind === undefined && !addIfNew(this.#loggedWarnings, subject)) return
    const now = this.#clock.now()
    if (now >= this.#windowEndsAt) this.#startWindow()
    const group = `${lossKind} ${code} ${isHandled}`
    const own = `${group} ${subject}`
    const key = this.#throttledReports.size < maxSubjects || this.#throttledReports.has(own) ? own : group
    if (!this.#throttledReports.has(key)) {
      this.#throttledReports.set(key, undefined)
      return this.#emitReport(report)
    }
    this.#throttledReports.set(key, { ...report, count: count + (this.#throttledReports.get(key)?.count ?? 0) })
    // If the peer has stopped, log the aggregated reports in the next event loop iteration, because the process may
    // exit before a timer fires.
    this.#cancelTimer ??= this.#isStopped
      ? this.#clock.soon(() => this.#startWindow())
      : this.#clock.after(this.#windowEndsAt - now, () => this.#startWindow())
  }

  started(): void {
    this.#isStopped = false
  }

  /** Logs the aggregated reports immediately, because the process may be about to exit. */
  stopped(): void {
    this.#isStopped = true
    this.flush()
    processReporter.flush()
  }

  /** Logs the aggregated reports immediately, and lets the next report for each subject through without a delay. */
  flush(): void {
    this.#startWindow()
    this.#throttledReports.clear()
  }

  /** Discards the aggregated reports, and allows every warning to be logged again. */
  reset(): void {
    this.#throttledReports.clear()
    this.#loggedWarnings.clear()
  }

  #startWindow(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#windowEndsAt = this.#clock.now() + throttleWindowMs
    const sums = [...this.#throttledReports].filter((entry): entry is [string, Report] => entry[1] !== undefined)
    this.#throttledReports.clear()
    for (const [key] of sums) this.#throttledReports.set(key, undefined)
    for (const [, sum] of sums) this.#emitReport(sum)
  }

  #emitReport(report: Report): void {
    this.#sink.log(report)
    if (report.isHandled !== true && (report.lossKind !== undefined || addIfNew(printedSubjects, report.subject)))
      printWarning(report)
  }
}

/** The sinks of this process's running peers that use the real clock. */
const peerSinks = new Set<ReportSink>()
/**
 * Reports made while no peer was running, with their times. They are passed to the next peer that starts, because they
 * may concern its options.
 */
const earlyReports = new Map<Report, number>()
const maxEarlyReports = 20

const allPeersSink: ReportSink = {
  recordReport(report) {
    for (const peer of peerSinks) peer.recordReport(report)
  },
  log(report) {
    for (const peer of peerSinks) peer.log(report)
    if (peerSinks.size > 0) return
    earlyReports.set(report, systemClock.now())
    dropOldest(earlyReports, maxEarlyReports)
  },
}

const processReporter = new Reporter(systemClock, allPeersSink)

/**
 * Reports to all running peers in the process. For a report about one peer, use its `port.reporter` instead. Never
 * throws.
 */
export function reportToAllPeers(report: Report): void {
  processReporter.report(report)
}

/** Passes reports that don't belong to any peer to `sink`, until the returned function is called. */
export function subscribeToProcessReports(sink: ReportSink): () => void {
  const missed = [...earlyReports].filter(([, at]) => systemClock.now() - at < throttleWindowMs)
  earlyReports.clear()
  for (const [each] of missed) {
    sink.recordReport(each)
    sink.log(each)
  }
  peerSinks.add(sink)
  return () => void peerSinks.delete(sink)
}

/** Warns about a probable misuse of the API, once for each `subject`. `cause` states the rule. */
export function warnOnce(subject: string, cause: string, code: ErrorCode = 'ERR_OPTION'): void {
  reportToAllPeers({ code, subject, cause })
}

/** Reports an error that has no listener, once for each stack trace. Never throws. */
export function warnUnhandledError(error: Error, reporter = processReporter): void {
  const detail = `${errorName(error)}: ${truncateIfHuge(errorReason(error))}`
  const frames = stackFrames(error)
  const code = errorCodes.find((known) => known === errorCodeOf(error)) ?? 'ERR_HANDLER'
  const subject = frames === '' ? detail : frames
  const remedy = 'add a listener for the error event'
  reporter.report({ code, subject, cause: 'an error had no listener', detail, remedy, error })
}

/** Lets all warnings be printed again. For tests, which share a process. */
export function resetWarnings(): void {
  printedSubjects.clear()
  earlyReports.clear()
  processReporter.reset()
}

/** Formats the cause, detail and remedy as one sentence, with secrets redacted. */
export function formatReport({ cause, detail, remedy }: Pick<Report, 'cause' | 'detail' | 'remedy'>): string {
  return redact(`${cause}${detail === undefined ? '' : `: ${detail}`}${remedy === undefined ? '' : `; ${remedy}`}`)
}

/** Formats the code and loss count that end a log line, so that people and tools can add up the losses. */
export function formatReportSuffix({ code, lossKind, count = 1 }: Report): string {
  return lossKind === undefined ? `(${code})` : `(${code}, lost ${lossKind}: ${count})`
}

/**
 * Prints a process warning without counting it. Control characters are escaped, because the message may quote untrusted
 * input.
 */
export function printWarning(report: Report): void {
  const { code, lossKind, error } = report
  if (error === undefined) {
    const detail = report.detail && escapeControls(truncateIfHuge(report.detail))
    const text = escapeControlsInLines(formatReport({ ...report, detail }))
    return process.emitWarning(text, lossKind === undefined ? { code } : { code, detail: formatReportSuffix(report) })
  }
  const own = errorCodeOf(error)
  const detail = `${escapeControlsInLines(redact(stackFrames(error)))}\n(there is no listener for the error event)`
  process.emitWarning(escapeControlsInLines(redact(errorReason(error))), {
    type: redact(errorName(error)),
    detail,
    ...(typeof own === 'string' && { code: redact(own) }),
  })
}

function errorName(error: Error): string {
  const name = errorProperty(error, 'name')
  return typeof name === 'string' ? truncateIfHuge(name) : 'Error'
}

function stackFrames(error: Error): string {
  const stack = errorProperty(error, 'stack')
  if (typeof stack !== 'string') return ''
  const start = stack.search(/^[ \t]{1,64}at /m)
  return start < 0 ? '' : truncateIfHuge(stack.slice(start))
}

function addIfNew(seen: Set<string>, subject: string): boolean {
  if (seen.has(subject)) return false
  if (seen.size >= maxRememberedWarnings) seen.clear()
  seen.add(subject)
  return true
}
