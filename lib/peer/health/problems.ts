import { errorReason } from '../../common/thrown.js'
import type { Clock } from '../../common/time/clock.js'
import { escapeControls } from '../../common/escapes.js'
import { redact } from '../../common/secrets.js'
import { formatReportSuffix, type Report, type ReportSink, formatReport, warnOnce } from '../../common/warnings.js'

/** Receives one message when a problem starts and another when it clears. `console`, pino and winston all work. */
export interface Logger {
  /** Called when a problem starts or something is lost. The message explains the cause and how to fix it. */
  warn(line: string): unknown
  /** Called when a problem clears, and for informational messages, such as when the peer starts a new cluster. */
  info(line: string): unknown
}

/** The kinds of problems; `docs/operating.md` describes them. */
export const problemKinds = [
  'seeds',
  'udp',
  'tcp',
  'address',
  'key',
  'cluster',
  'clock',
  'stall',
  'lag',
  'limit',
  'disk',
  'queue',
  'push',
  'loss',
  'warning',
] as const

/** See {@link problemKinds}. */
export type ProblemKind = (typeof problemKinds)[number]

/** A symptom that a check has detected. */
export interface Finding {
  readonly kind: ProblemKind
  /** Distinguishes problems of the same kind, for example by peer, service or option. */
  readonly subject: string
  readonly cause: string
  readonly remedy: string
  /** An error message, which is appended to the cause. It might be sensitive, so only the logger receives it. */
  readonly detail?: string
}

/** An active problem. `kind` is a plain string because other peers can report kinds from a newer release. */
export interface Problem extends Omit<Finding, 'kind' | 'detail'> {
  readonly kind: string
  /** When the problem started, as Unix time in milliseconds. */
  readonly since: number
}

/** How long a one-off incident, such as a stall, remains an active problem. */
export const defaultProblemTtlMs = 60_000
/** Maximum number of active problems of each kind. The limit is needed because outsiders can trigger some kinds. */
export const maxProblemsPerKind = 5
/** Maximum length of a subject, cause or remedy. */
export const maxProblemTextLength = 400

/**
 * A peer's active problems. A problem starts when a finding is first reported, and clears when it is no longer
 * reported. The logger, the metrics and the other peers all use this list.
 */
export class Problems implements ReportSink {
  /** Whether the peer is checking for problems. If not, findings are ignored. */
  isEnabled = false
  /** Incremented whenever a problem starts or clears. */
  revision = 0
  /** How many problems of each kind have occurred in total, including those that have cleared. */
  readonly totalCounts = zeroCounts()
  /** Totals of lost items, keyed by item type and error code. The map is bounded because both come from fixed sets. */
  readonly losses = new Map<string, { readonly what: string; readonly code: string; count: number }>()
  /** How many warnings were reported, by code. */
  readonly warnings = new Map<string, number>()
  readonly #clock: Clock
  readonly #name: () => string
  readonly #logger: Logger | undefined
  readonly #activeProblems = new Map<
    string,
    { readonly problem: Problem; readonly startedAt: number; endsAt: number }
  >()
  #counts = zeroCounts()

  constructor(clock: Clock, name: () => string, logger: Logger | undefined) {
    this.#clock = clock
    this.#name = name
    this.#logger = logger
  }

  /** The active problems, oldest first. */
  get active(): Problem[] {
    return Array.from(this.#activeProblems.values(), ({ problem }) => problem)
  }

  /** The number of active problems of each kind. */
  get counts(): Readonly<Record<ProblemKind, number>> {
    return this.#counts
  }

  /**
   * Activates a problem and logs it, or extends it if it is already active. It clears unless it is reported again
   * within `ttlMs`. A new problem is ignored if its kind already has `maxProblemsPerKind` active problems.
   */
  report(finding: Finding, ttlMs = defaultProblemTtlMs): void {
    if (this.#activate(finding, ttlMs)) this.#log('warn', formatLogLine(finding))
  }

  /** Adds a data loss or a warning to the metrics, and lists it as an active problem. */
  recordReport({ code, subject, cause, remedy = 'correct the call', lossKind, count = 1, error }: Report): void {
    if (lossKind === undefined) this.warnings.set(code, (this.warnings.get(code) ?? 0) + count)
    else {
      const sum = this.losses.get(`${lossKind} ${code}`) ?? { what: lossKind, code, count: 0 }
      sum.count += count
      this.losses.set(`${lossKind} ${code}`, sum)
    }
    const kind = lossKind === undefined ? 'warning' : lossKind === 'pushes' ? 'push' : 'loss'
    // If the report is about an error, its `subject` is a stack trace, which other peers must not see. Use the error
    // code instead.
    this.#activate({ kind, subject: error === undefined ? subject : code, cause, remedy }, defaultProblemTtlMs)
  }

  /** Logs a loss or a warning, even after the peer has stopped. */
  log(report: Report): void {
    this.#log('warn', `${formatLogLine(report)} ${formatReportSuffix(report)}`)
  }

  /** Logs an informational message. */
  logInfo(text: string): void {
    this.#log('info', toSafeLine(text))
  }

  get hasLogger(): boolean {
    return this.#logger !== undefined
  }

  /**
   * Sends a possibly sensitive message only to the logger, as a single line. The caller must limit its length and rate.
   */
  logPrivate(level: keyof Logger, text: string): void {
    this.#log(level, escapeControls(text))
  }

  /** Activates a problem, or extends it if it is already active. Returns whether it was newly activated. */
  #activate({ kind, subject, cause, remedy }: Finding, ttlMs: number): boolean {
    if (!this.isEnabled) return false
    const now = this.#clock.now()
    const key = `${kind} ${subject}`
    const known = this.#activeProblems.get(key)
    if (known !== undefined) known.endsAt = Math.max(known.endsAt, now + ttlMs)
    if (known !== undefined || this.#counts[kind] >= maxProblemsPerKind) return false
    const since = Math.round(this.#clock.wall())
    const problem = { kind, subject: toSafeLine(subject), cause: toSafeLine(cause), remedy: toSafeLine(remedy), since }
    this.#activeProblems.set(key, { problem, startedAt: now, endsAt: now + ttlMs })
    this.#counts[kind]++
    this.totalCounts[kind]++
    this.revision++
    return true
  }

  /** Clears the problems that are no longer being reported. */
  expire(): void {
    const now = this.#clock.now()
    for (const [key, { problem, startedAt, endsAt }] of this.#activeProblems) {
      if (now < endsAt) continue
      this.#activeProblems.delete(key)
      this.#counts[problem.kind as ProblemKind]--
      this.revision++
      // Don't log a loss or a warning as resolved, because it has only expired from the list and hasn't been fixed.
      if (problem.kind === 'loss' || problem.kind === 'warning') continue
      this.#log('info', `resolved ${Math.round((now - startedAt) / 1_000)} s after it was reported: ${problem.cause}`)
    }
  }

  /** Delays the expiry of all problems. Used after a stall, during which the checks couldn't report them again. */
  extendAll(ms: number): void {
    for (const each of this.#activeProblems.values()) each.endsAt += ms
  }

  /** Removes all problems without logging them as cleared, because a shutdown doesn't solve them. */
  clear(): void {
    this.#activeProblems.clear()
    this.#counts = zeroCounts()
    this.revision++
  }

  #log(level: keyof Logger, text: string): void {
    const failed = (error: unknown): void => {
      warnOnce('logger', `option logger: ${level}() must not throw, got ${shortErrorMessage(error)}`)
    }
    try {
      const result = this.#logger?.[level](redact(`telepathine ${this.#name()}: ${text}`))
      if (result instanceof Promise) result.catch(failed)
    } catch (error) {
      failed(error)
    }
  }
}

/** Returns the message of any thrown value, redacted and truncated to fit in a log line. Never throws. */
export function shortErrorMessage(thrown: unknown): string {
  return redact(errorReason(thrown)).slice(0, maxProblemTextLength / 2)
}

function formatLogLine({ cause, detail, remedy }: Pick<Report, 'cause' | 'detail' | 'remedy'>): string {
  return formatReport({
    cause: toSafeLine(cause),
    detail: detail && toSafeLine(detail),
    remedy: remedy && toSafeLine(remedy),
  })
}

function toSafeLine(text: string): string {
  return escapeControls(redact(text)).slice(0, maxProblemTextLength)
}

function zeroCounts(): Record<ProblemKind, number> {
  return Object.fromEntries(problemKinds.map((kind) => [kind, 0])) as Record<ProblemKind, number>
}
