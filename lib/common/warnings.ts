/** The one channel for losses and warnings. Each reaches the logger, the metrics, the dashboard and the process. */
import { dropOldest } from './pure/bounded.js'
import { errorCodes, type ErrorCode } from './errors.js'
import { escaped, escapedLines } from './escapes.js'
import { redact } from './secrets.js'
import { codeOf, reasonOf } from './thrown.js'
import { systemClock, type Clock } from './time/clock.js'

/** What can be lost: the label `what` of the metric `telepathine_losses_total`. */
export type LostThing =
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
  readonly lost?: LostThing | undefined
  /** How many things were lost; default 1. */
  readonly count?: number | undefined
  /** The text of an error. It may be private, so it stays in this process. */
  readonly detail?: string | undefined
  /** The process warning shows this error with its stack, in place of the text. */
  readonly error?: Error | undefined
  /**
   * Whether the program has already got an event or a rejection for this report. If so, no process warning is printed.
   */
  readonly isHeard?: boolean | undefined
}

/** The end of the channel at one peer. */
export interface ReportSink {
  /** Called for each report. */
  count(report: Report): void
  /** Called at a bounded rate. The count covers the reports of that subject since their last line. */
  log(report: Report): void
}

/** After a line, further losses of its subject are summed up for so long. */
export const quietMs = 10_000
/** Most subjects with a line of their own within `quietMs`. Further subjects share one line for each code. */
const subjectsMax = 100
/** Remembered warnings. Beyond this number, warnings can repeat. */
const warnedMax = 1_000

/** Subjects of the warnings that this process has printed. */
const printed = new Set<string>()

/** Bounds the rate of the reports of one peer, or of those that belong to no peer. */
export class Reporter {
  readonly #clock: Clock
  readonly #sink: ReportSink
  /** The subjects with a line in this quiet time, and the sum of their reports since. */
  readonly #quiet = new Map<string, Report | undefined>()
  readonly #warned = new Set<string>()
  #quietUntil = -Infinity
  #cancel: (() => void) | undefined
  #isStopped = false

  constructor(clock: Clock, sink: ReportSink) {
    this.#clock = clock
    this.#sink = sink
  }

  /** Reports a loss or a warning. Never throws. */
  report(report: Report): void {
    const { code, subject, lost, count = 1, isHeard = false } = report
    if (count === 0) return
    this.#sink.count(report)
    if (lost === undefined && !isFirst(this.#warned, subject)) return
    const now = this.#clock.now()
    if (now >= this.#quietUntil) this.#beginQuietTime()
    const group = `${lost} ${code} ${isHeard}`
    const own = `${group} ${subject}`
    const key = this.#quiet.size < subjectsMax || this.#quiet.has(own) ? own : group
    if (!this.#quiet.has(key)) {
      this.#quiet.set(key, undefined)
      return this.#write(report)
    }
    this.#quiet.set(key, { ...report, count: count + (this.#quiet.get(key)?.count ?? 0) })
    // A stopped peer writes the sum in the next turn, because its process may end before a timer fires.
    this.#cancel ??= this.#isStopped
      ? this.#clock.soon(() => this.#beginQuietTime())
      : this.#clock.after(this.#quietUntil - now, () => this.#beginQuietTime())
  }

  started(): void {
    this.#isStopped = false
  }

  /** Writes the sums now, because the process may end. */
  stopped(): void {
    this.#isStopped = true
    this.flush()
    ofProcess.flush()
  }

  /** Writes the sums now. The next report of each subject gets its line at once. */
  flush(): void {
    this.#beginQuietTime()
    this.#quiet.clear()
  }

  /** Drops the sums, and lets all warnings have a line again. */
  forget(): void {
    this.#quiet.clear()
    this.#warned.clear()
  }

  #beginQuietTime(): void {
    this.#cancel?.()
    this.#cancel = undefined
    this.#quietUntil = this.#clock.now() + quietMs
    const sums = [...this.#quiet].filter((entry): entry is [string, Report] => entry[1] !== undefined)
    this.#quiet.clear()
    for (const [key] of sums) this.#quiet.set(key, undefined)
    for (const [, sum] of sums) this.#write(sum)
  }

  #write(report: Report): void {
    this.#sink.log(report)
    if (report.isHeard !== true && (report.lost !== undefined || isFirst(printed, report.subject))) printWarning(report)
  }
}

/** The running peers of this process, on real time. */
const peers = new Set<ReportSink>()
/** Reports kept for the next peer that starts, because they may concern that peer's options. */
const early = new Map<Report, number>()
const earlyMax = 20

const allPeers: ReportSink = {
  count(report) {
    for (const peer of peers) peer.count(report)
  },
  log(report) {
    for (const peer of peers) peer.log(report)
    if (peers.size > 0) return
    early.set(report, systemClock.now())
    dropOldest(early, earlyMax)
  },
}

const ofProcess = new Reporter(systemClock, allPeers)

/** Reports to all running peers of the process. A report about one peer goes to its `port.reporter`. Never throws. */
export function reportToAll(report: Report): void {
  ofProcess.report(report)
}

/** Passes the reports that belong to no peer to `sink`, until the returned function is called. */
export function hearProcess(sink: ReportSink): () => void {
  const missed = [...early].filter(([, at]) => systemClock.now() - at < quietMs)
  early.clear()
  for (const [each] of missed) {
    sink.count(each)
    sink.log(each)
  }
  peers.add(sink)
  return () => void peers.delete(sink)
}

/** Reports a probable mistake in a call, once for each `subject`. `cause` states the rule. */
export function warnOnce(subject: string, cause: string, code: ErrorCode = 'ERR_OPTION'): void {
  reportToAll({ code, subject, cause })
}

/** Reports an error without a listener, once for each origin. */
export function warnUnheard(error: Error, reporter = ofProcess): void {
  const { name, message } = error
  const frames = framesOf(error)
  const code = errorCodes.find((known) => known === codeOf(error)) ?? 'ERR_HANDLER'
  const subject = frames === '' ? `${name}: ${message}` : frames
  const remedy = 'add a listener for the error event'
  reporter.report({
    code,
    subject,
    cause: 'an error had no listener',
    detail: `${name}: ${reasonOf(error)}`,
    remedy,
    error,
  })
}

/** Lets all warnings be printed again. For tests, which share a process. */
export function forgetWarnings(): void {
  printed.clear()
  early.clear()
  ofProcess.forget()
}

/** Cause, detail and remedy in one sentence, without secrets. */
export function textOf({ cause, detail, remedy }: Pick<Report, 'cause' | 'detail' | 'remedy'>): string {
  return redact(`${cause}${detail === undefined ? '' : `: ${detail}`}${remedy === undefined ? '' : `; ${remedy}`}`)
}

/** The end of a line, for people and programs that add up the losses. */
export function countOf({ code, lost, count = 1 }: Report): string {
  return lost === undefined ? `(${code})` : `(${code}, lost ${lost}: ${count})`
}

/** Prints a process warning, and counts nothing. Escapes control characters, because a text may quote an input. */
export function printWarning(report: Report): void {
  const { code, lost, error } = report
  if (error === undefined) {
    const text = escapedLines(textOf({ ...report, detail: report.detail && escaped(report.detail) }))
    return process.emitWarning(text, lost === undefined ? { code } : { code, detail: countOf(report) })
  }
  const own = codeOf(error)
  const detail = `${escapedLines(redact(framesOf(error)))}\n(there is no listener for the error event)`
  process.emitWarning(escapedLines(redact(reasonOf(error))), {
    type: error.name,
    detail,
    ...(typeof own === 'string' && { code: own }),
  })
}

function framesOf({ stack = '' }: Error): string {
  const lines = stack.split('\n')
  return lines.slice(lines.findIndex((line) => /^\s+at /.test(line))).join('\n')
}

function isFirst(seen: Set<string>, subject: string): boolean {
  if (seen.has(subject)) return false
  if (seen.size >= warnedMax) seen.clear()
  seen.add(subject)
  return true
}
