import { errorReason } from '../../common/thrown.js'
import type { Clock } from '../../common/time/clock.js'
import { escapeControls } from '../../common/escapes.js'
import { redact } from '../../common/secrets.js'
import { formatReportSuffix, type Report, type ReportSink, formatReport, warnOnce } from '../../common/warnings.js'

/** Receives one message when a problem starts and another when it clears. `console`, pino and winston all work. */
export interface Logger {
  /** Called when a problem starts or something is lost. The message explains the cause and how to fix it. */
  warn(line: string): unknown
  /** Called when a problem clears or the peer starts a new cluster. */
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

/** A sign that something is wrong. */
export interface Finding {
  readonly kind: ProblemKind
  /** Tells problems of one kind apart: a peer, a service, an option. */
  readonly subject: string
  readonly cause: string
  readonly remedy: string
  /** The text of an error. It may be private, so only the logger gets it, after the cause. */
  readonly detail?: string
}

/** A problem that stands. Other peers may report kinds that only a later release knows. */
export interface Problem extends Omit<Finding, 'kind' | 'detail'> {
  readonly kind: string
  /** Unix time in milliseconds. */
  readonly since: number
}

/** How long a single event, such as a stall, counts as a problem. */
export const defaultProblemTtlMs = 60_000
/** Most problems of one kind at a time. Strangers can cause some kinds. */
export const maxProblemsPerKind = 5
/** Longest subject, cause or remedy. */
export const maxProblemTextLength = 400

/**
 * The problems of one peer. A problem begins with the first report of a finding, and ends when the reports have ceased.
 * The logger, the metrics and the other peers all read this one list.
 */
export class Problems implements ReportSink {
  /** Whether the peer looks for problems. Findings are ignored otherwise. */
  isEnabled = false
  /** Rises when a problem begins or ends. */
  revision = 0
  /** How many problems of each kind have begun. */
  readonly startedCounts = zeroCounts()
  /** Sums of the reported losses, by thing and code. Bounded by the numbers of things and codes. */
  readonly losses = new Map<string, { readonly what: string; readonly code: string; count: number }>()
  /** How many warnings were reported, by code. */
  readonly warnings = new Map<string, number>()
  readonly #clock: Clock
  readonly #name: () => string
  readonly #logger: Logger | undefined
  readonly #active = new Map<string, { readonly problem: Problem; readonly startedAt: number; endsAt: number }>()
  #counts = zeroCounts()

  constructor(clock: Clock, name: () => string, logger: Logger | undefined) {
    this.#clock = clock
    this.#name = name
    this.#logger = logger
  }

  /** The oldest first. */
  get active(): Problem[] {
    return Array.from(this.#active.values(), ({ problem }) => problem)
  }

  /** How many problems of each kind stand. */
  get counts(): Readonly<Record<ProblemKind, number>> {
    return this.#counts
  }

  /** Begins a problem, or prolongs it. It ends after `lastsMs` without a further report. */
  report(finding: Finding, ttlMs = defaultProblemTtlMs): void {
    if (this.#activate(finding, ttlMs)) this.#log('warn', formatLogLine(finding))
  }

  /** Counts a loss or a warning, and shows it as a problem. */
  count({ code, subject, cause, remedy = 'correct the call', reportLostMessages, count = 1, error }: Report): void {
    if (reportLostMessages === undefined) this.warnings.set(code, (this.warnings.get(code) ?? 0) + count)
    else {
      const sum = this.losses.get(`${reportLostMessages} ${code}`) ?? { what: reportLostMessages, code, count: 0 }
      sum.count += count
      this.losses.set(`${reportLostMessages} ${code}`, sum)
    }
    const kind = reportLostMessages === undefined ? 'warning' : reportLostMessages === 'pushes' ? 'push' : 'loss'
    // The code replaces the subject of an error, because that subject is a stack, which other peers must not see.
    this.#activate({ kind, subject: error === undefined ? subject : code, cause, remedy }, defaultProblemTtlMs)
  }

  /** Writes the line of a loss or a warning, also after a stop. */
  log(report: Report): void {
    this.#log('warn', `${formatLogLine(report)} ${formatReportSuffix(report)}`)
  }

  /** Writes a line about something that is no problem. */
  logInfo(text: string): void {
    this.#log('info', oneLine(text))
  }

  get hasLogger(): boolean {
    return this.#logger !== undefined
  }

  /** Writes a private text to the logger alone, as one line. The caller bounds its length and rate. */
  logPrivate(level: keyof Logger, text: string): void {
    this.#log(level, escapeControls(text))
  }

  /** Returns whether the problem is new. */
  #activate({ kind, subject, cause, remedy }: Finding, ttlMs: number): boolean {
    if (!this.isEnabled) return false
    const now = this.#clock.now()
    const key = `${kind} ${subject}`
    const known = this.#active.get(key)
    if (known !== undefined) known.endsAt = Math.max(known.endsAt, now + ttlMs)
    if (known !== undefined || this.#counts[kind] >= maxProblemsPerKind) return false
    const since = Math.round(this.#clock.wall())
    const problem = { kind, subject: oneLine(subject), cause: oneLine(cause), remedy: oneLine(remedy), since }
    this.#active.set(key, { problem, startedAt: now, endsAt: now + ttlMs })
    this.#counts[kind]++
    this.startedCounts[kind]++
    this.revision++
    return true
  }

  /** Ends the problems whose reports have ceased. */
  expire(): void {
    const now = this.#clock.now()
    for (const [key, { problem, startedAt, endsAt }] of this.#active) {
      if (now < endsAt) continue
      this.#active.delete(key)
      this.#counts[problem.kind as ProblemKind]--
      this.revision++
      // Losses and warnings get no line that says "over", because time does not undo them.
      if (problem.kind === 'loss' || problem.kind === 'warning') continue
      this.#log('info', `resolved ${Math.round((now - startedAt) / 1_000)} s after it was reported: ${problem.cause}`)
    }
  }

  /** A stall of this process says nothing about the other problems, so it does not count towards their end. */
  extendAll(ms: number): void {
    for (const each of this.#active.values()) each.endsAt += ms
  }

  /** Forgets all problems without a line, because a stop solves none of them. */
  clear(): void {
    this.#active.clear()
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

/** The message of anything that was thrown, short enough for a line. Never throws. */
export function shortErrorMessage(thrown: unknown): string {
  return redact(errorReason(thrown)).slice(0, maxProblemTextLength / 2)
}

function formatLogLine({ cause, detail, remedy }: Pick<Report, 'cause' | 'detail' | 'remedy'>): string {
  return formatReport({ cause: oneLine(cause), detail: detail && oneLine(detail), remedy: remedy && oneLine(remedy) })
}

function oneLine(text: string): string {
  return escapeControls(redact(text)).slice(0, maxProblemTextLength)
}

function zeroCounts(): Record<ProblemKind, number> {
  return Object.fromEntries(problemKinds.map((kind) => [kind, 0])) as Record<ProblemKind, number>
}
