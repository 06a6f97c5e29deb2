import type { ReportViolation } from './checker.js'

/** Tolerance after the deadline of a call. Stalls of the caller come on top. */
const slackMs = 20
/** Most executions of an idempotent call. */
const maxAttempts = 3

/** A call, as its caller sees it. */
export interface CallInfo {
  readonly id: number
  readonly caller: string
  readonly idempotent: boolean
  /** Deadline in virtual milliseconds; Infinity: none. */
  readonly dueMs: number
}

/** Outcome of a call: the id that the worker returned, or an error. */
export type CallOutcome = { readonly value: unknown } | { readonly code: string; readonly maybeExecuted: boolean }

/** Gauges of a dispatcher, with their limits. */
export interface Gauges {
  readonly pending: number
  /** Calls in the admission queue. */
  readonly waiting: number
  readonly maxPending: number
  readonly inflight: number
  readonly maxInflight: number
  readonly heldBytes: number
  readonly maxHeldBytes: number
}

interface CallRecord {
  readonly made: CallInfo
  dueMs: number
  executions: number
  settled: CallOutcome | undefined
}

/**
 * Checks calls between peers. Each call has exactly one outcome, which is correct and in time. Only idempotent calls
 * run more than once. Queues stay within their limits.
 */
export class DispatchCheck {
  readonly #report: ReportViolation
  readonly #nowMs: () => number
  readonly #calls = new Map<number, CallRecord>()
  /** Calls without an outcome, by caller. */
  readonly #pending = new Map<string, Set<CallRecord>>()
  /** End of the last stall of each caller, virtual milliseconds. */
  readonly #stalledUntilMs = new Map<string, number>()
  settled = 0

  constructor({ report, nowMs }: { readonly report: ReportViolation; readonly nowMs: () => number }) {
    this.#report = report
    this.#nowMs = nowMs
  }

  /** Number of calls without an outcome, of one caller or of all. */
  open(caller?: string): number {
    if (caller !== undefined) return this.#pending.get(caller)?.size ?? 0
    return [...this.#pending.values()].reduce((sum, { size }) => sum + size, 0)
  }

  /** A caller made a call. */
  made(made: CallInfo): void {
    const dueMs = Math.max(made.dueMs, this.#stalledUntilMs.get(made.caller) ?? 0)
    const record = { made, dueMs, executions: 0, settled: undefined }
    this.#calls.set(made.id, record)
    let open = this.#pending.get(made.caller)
    if (open === undefined) this.#pending.set(made.caller, (open = new Set()))
    open.add(record)
  }

  /** A worker started to execute a call. */
  recordExecution(id: number, worker: string): void {
    const record = this.#calls.get(id)
    if (record === undefined) return this.#report('nothing made up', [worker], 'a call that was made', `call ${id}`)
    record.executions++
    const { idempotent, caller } = record.made
    const limit = idempotent ? maxAttempts : 1
    if (record.executions > limit) {
      const found = `call ${id} begun ${record.executions} times`
      this.#report('begun once unless idempotent', [worker, caller], `begun ${limit} times at most`, found)
    }
    const { settled } = record
    if (settled !== undefined && 'code' in settled) this.#checkError(record, settled)
  }

  /** A caller received an outcome. */
  recordOutcome(id: number, settled: CallOutcome): void {
    const record = this.#calls.get(id)
    if (record === undefined) return
    const { caller } = record.made
    if (record.settled !== undefined) {
      return this.#report('one outcome', [caller], 'one', `another for call ${id}: ${JSON.stringify(settled)}`)
    }
    record.settled = settled
    this.settled++
    this.#pending.get(caller)?.delete(record)
    if (this.#nowMs() > record.dueMs + slackMs) this.#reportOverdue(record)
    if ('code' in settled) return this.#checkError(record, settled)
    if (settled.value !== id) {
      this.#report('results are true', [caller], `${id}`, JSON.stringify(settled.value))
    } else if (record.executions === 0) {
      this.#report('results are true', [caller], 'a call that was begun', `a result of call ${id}, which was not`)
    }
  }

  /** A caller is gone. Its calls will have no outcome. */
  abandonCalls(caller: string): void {
    this.#pending.delete(caller)
  }

  /** A caller stalls until `untilMs`. Its calls get no outcome before that. */
  recordStall(caller: string, untilMs: number): void {
    for (const record of this.#pending.get(caller) ?? []) record.dueMs = Math.max(record.dueMs, untilMs)
    this.#stalledUntilMs.set(caller, Math.max(untilMs, this.#stalledUntilMs.get(caller) ?? 0))
  }

  /** Checks a dispatcher for overdue calls, and its gauges against their limits. */
  checkDispatcher(peer: string, gauges: Gauges): void {
    for (const record of this.#pending.get(peer) ?? []) {
      if (this.#nowMs() <= record.dueMs + slackMs) continue
      this.#reportOverdue(record)
      this.#pending.get(peer)?.delete(record)
    }
    const { pending, waiting, inflight, heldBytes } = gauges
    const within = (what: string, value: number, limit: number): void => {
      if (value >= 0 && value <= limit) return
      this.#report('queues are bounded', [peer], `${what} in 0 .. ${limit}`, String(value))
    }
    within('pending', pending, gauges.maxPending)
    within('waiting', waiting, gauges.maxPending)
    within('inflight', inflight, gauges.maxInflight)
    within('heldBytes', heldBytes, gauges.maxHeldBytes)
    // finds calls with two outcomes: the dispatcher would subtract them twice
    if (pending + waiting !== this.open(peer)) {
      this.#report('one outcome', [peer], `${this.open(peer)} calls under way`, `${pending}, and ${waiting} in line`)
    }
  }

  /** All calls are over: the dispatcher must hold nothing. */
  checkIdle(peer: string, { pending, waiting, inflight, heldBytes }: Gauges): void {
    if (pending === 0 && waiting === 0 && inflight === 0 && heldBytes === 0) return
    const found = `${pending} pending, ${waiting} waiting, ${inflight} inflight, ${heldBytes} bytes held`
    this.#report('nothing is left', [peer], 'nothing', found)
  }

  #reportOverdue({ made, dueMs }: CallRecord): void {
    const found = `call ${made.id} at ${this.#nowMs()}`
    this.#report('settled by its deadline', [made.caller], `by ${dueMs}`, found)
  }

  /** If an error says that a call was not executed, that must be true. */
  #checkError({ made, executions }: CallRecord, error: { code: string; maybeExecuted: boolean }): void {
    const { code, maybeExecuted } = error
    if (maybeExecuted || executions === 0 || made.idempotent) return
    this.#report('errors are true', [made.caller], `not begun (${code})`, `call ${made.id}, which was begun`)
  }
}
