import type { ViolationReporter } from './checker.js'

/**
 * How late a call is allowed to settle. It is measured from the call's deadline, or from the end of the caller's stall
 * if that is later.
 */
const deadlineToleranceMs = 20
/** Maximum number of times that an idempotent call may run. */
const maxAttempts = 3

/** A call, as its caller sees it. */
export interface CallInfo {
  readonly id: number
  readonly caller: string
  readonly idempotent: boolean
  /** The deadline in virtual milliseconds, or Infinity if there is none. */
  readonly dueMs: number
}

/** The outcome of a call: either the worker's result, which should be the call's ID, or an error. */
export type CallOutcome = { readonly value: unknown } | { readonly code: string; readonly maybeExecuted: boolean }

/** A dispatcher's gauges and their limits. */
export interface DispatcherGauges {
  readonly pending: number
  /** Number of calls that are waiting for admission, because the `maxPending` limit was reached. */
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
 * Checks that every call settles exactly once, correctly and on time, that only idempotent calls run more than once,
 * and that queues stay within their limits.
 */
export class DispatchCheck {
  readonly #report: ViolationReporter
  readonly #nowMs: () => number
  readonly #calls = new Map<number, CallRecord>()
  /** Unsettled calls, by caller. */
  readonly #pending = new Map<string, Set<CallRecord>>()
  /** When each caller's latest stall ends, in virtual milliseconds. */
  readonly #stalledUntilMs = new Map<string, number>()
  settledCount = 0

  constructor({ report, nowMs }: { readonly report: ViolationReporter; readonly nowMs: () => number }) {
    this.#report = report
    this.#nowMs = nowMs
  }

  /** Returns the number of unsettled calls, for one caller or for all of them. */
  countPending(caller?: string): number {
    if (caller !== undefined) return this.#pending.get(caller)?.size ?? 0
    return [...this.#pending.values()].reduce((sum, { size }) => sum + size, 0)
  }

  /** Records a new call. */
  recordCall(made: CallInfo): void {
    const dueMs = Math.max(made.dueMs, this.#stalledUntilMs.get(made.caller) ?? 0)
    const record = { made, dueMs, executions: 0, settled: undefined }
    this.#calls.set(made.id, record)
    let open = this.#pending.get(made.caller)
    if (open === undefined) this.#pending.set(made.caller, (open = new Set()))
    open.add(record)
  }

  /** Records that a worker started running a call. */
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

  /** Records that a call settled. */
  recordOutcome(id: number, settled: CallOutcome): void {
    const record = this.#calls.get(id)
    if (record === undefined) return
    const { caller } = record.made
    if (record.settled !== undefined) {
      return this.#report('one outcome', [caller], 'one', `another for call ${id}: ${JSON.stringify(settled)}`)
    }
    record.settled = settled
    this.settledCount++
    this.#pending.get(caller)?.delete(record)
    if (this.#nowMs() > record.dueMs + deadlineToleranceMs) this.#reportOverdue(record)
    if ('code' in settled) return this.#checkError(record, settled)
    if (settled.value !== id) {
      this.#report('results are true', [caller], `${id}`, JSON.stringify(settled.value))
    } else if (record.executions === 0) {
      this.#report('results are true', [caller], 'a call that was begun', `a result of call ${id}, which was not`)
    }
  }

  /** Stops tracking the calls of a caller that is gone, because they will never settle. */
  abandonCalls(caller: string): void {
    this.#pending.delete(caller)
  }

  /** Records that a caller is stalled until `untilMs`, so its calls can't settle any earlier. */
  recordStall(caller: string, untilMs: number): void {
    for (const record of this.#pending.get(caller) ?? []) record.dueMs = Math.max(record.dueMs, untilMs)
    this.#stalledUntilMs.set(caller, Math.max(untilMs, this.#stalledUntilMs.get(caller) ?? 0))
  }

  /** Checks that a dispatcher has no overdue calls, and that its gauges are within their limits. */
  checkDispatcher(peer: string, gauges: DispatcherGauges): void {
    for (const record of this.#pending.get(peer) ?? []) {
      if (this.#nowMs() <= record.dueMs + deadlineToleranceMs) continue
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
    // Compare the dispatcher's count with the actual number of pending calls. They differ if a call settled twice,
    // because it was then subtracted twice.
    if (pending + waiting !== this.countPending(peer)) {
      this.#report(
        'one outcome',
        [peer],
        `${this.countPending(peer)} calls in flight`,
        `${pending}, and ${waiting} in line`,
      )
    }
  }

  /** Checks that a dispatcher holds no calls or bytes once all calls have finished. */
  checkIdle(peer: string, { pending, waiting, inflight, heldBytes }: DispatcherGauges): void {
    if (pending === 0 && waiting === 0 && inflight === 0 && heldBytes === 0) return
    const found = `${pending} pending, ${waiting} waiting, ${inflight} inflight, ${heldBytes} bytes held`
    this.#report('nothing is left', [peer], 'nothing', found)
  }

  #reportOverdue({ made, dueMs }: CallRecord): void {
    const found = `call ${made.id}, ${Math.ceil(this.#nowMs() - dueMs)} ms overdue`
    this.#report('settled by its deadline', [made.caller], 'no overdue call', found)
  }

  /**
   * Checks that an error with `maybeExecuted: false` is accurate, meaning that the call never ran. Idempotent calls are
   * exempt.
   */
  #checkError({ made, executions }: CallRecord, error: { code: string; maybeExecuted: boolean }): void {
    const { code, maybeExecuted } = error
    if (maybeExecuted || executions === 0 || made.idempotent) return
    this.#report('errors are true', [made.caller], `not begun (${code})`, `call ${made.id}, which was begun`)
  }
}
