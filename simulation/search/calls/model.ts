import type { Fact, FactOf } from '../facts.js'
import type { Check } from '../model/rules.js'
import type { Part, Process, Truth } from '../model/truth.js'

/** Deadlines are kept in spans of time, and can be late by one. */
const lateMs = 300
const codes = new Set([
  'ERR_OVERLOAD',
  'ERR_NO_WORKER',
  'ERR_BUSY',
  'ERR_DRAINING',
  'ERR_HANDLER',
  'ERR_TIMEOUT',
  'ERR_PEER_LOST',
  'ERR_STOPPED',
  'ERR_VALUE',
  'ERR_TOO_LARGE',
  'ERR_ABORTED',
])

interface Call extends FactOf<'called'> {
  readonly caller: Process
  executions: number
  /** The code of an error which says that the call was not executed. */
  notExecuted: string | undefined
}

/** Calls: how often each runs, where, and how it ends. */
export class Calls implements Part {
  readonly #truth: Truth
  readonly #check: Check
  readonly #calls = new Map<number, Call>()
  readonly #open = new Set<Call>()
  /** The worker of each key in this round. */
  readonly #workers = new Map<string, Process>()
  /** The last call that was begun in this round, by caller and key. */
  readonly #lastBegun = new Map<string, number>()

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  take(fact: Fact, process: Process): void {
    if (fact.is === 'called') {
      const call = { ...fact, caller: process, executions: 0, notExecuted: undefined }
      this.#calls.set(fact.id, call)
      this.#open.add(call)
    }
    if (fact.is !== 'executed' && fact.is !== 'answered' && fact.is !== 'failed') return
    const call = this.#calls.get(fact.id)
    const value = fact.is === 'executed' ? fact.input : fact.is === 'answered' ? fact.result : fact.id
    this.#check(
      'intact',
      call !== undefined && value === fact.id,
      () => `${process.label} gets ${value} in call ${fact.id}`,
    )
    if (call === undefined) return
    if (fact.is === 'executed') this.#executed(call, process)
    else this.#ended(call, fact.is === 'failed' ? fact : undefined)
    this.#check(
      'callOnce',
      call.executions === 0 || call.notExecuted === undefined,
      () => `call ${call.id} was executed, but failed with ${call.notExecuted} and without maybeExecuted`,
    )
  }

  #executed(call: Call, worker: Process): void {
    const { id, key } = call
    call.executions++
    this.#check('callOnce', call.executions === 1 || call.idempotent, () => `${worker.label} begins call ${id} again`)
    if (key === undefined || !this.#truth.isSteady || call.at < this.#truth.settledAt) return
    const former = this.#workers.get(key) ?? worker
    this.#workers.set(key, worker)
    this.#check(
      'callKey',
      former === worker,
      () => `key ${key} moves from ${former.label} to ${worker.label} with call ${id}`,
    )
    const lane = `${call.caller.number} ${key}`
    const last = this.#lastBegun.get(lane) ?? id
    this.#lastBegun.set(lane, id)
    this.#check('callOrder', last <= id, () => `${worker.label} begins call ${id} of key ${key} after call ${last}`)
  }

  #ended(call: Call, failure: FactOf<'failed'> | undefined): void {
    const { id, caller } = call
    this.#open.delete(call)
    this.#check('callEnds', !this.#isOverdue(call), () => `call ${id} of ${caller.label} ends after its deadline`)
    if (call.isProbe) {
      const isRight = failure === undefined || failure.code === 'ERR_OVERLOAD'
      this.#check('callSucceeds', isRight, () => `call ${id} of ${caller.label} fails with ${failure?.code}`)
    }
    if (failure === undefined) return
    this.#check('callEnds', codes.has(failure.code), () => `call ${id} of ${caller.label} fails with ${failure.code}`)
    if (!failure.maybeExecuted && failure.code !== 'ERR_HANDLER') call.notExecuted = failure.code
  }

  settled(): void {
    this.#workers.clear()
    this.#lastBegun.clear()
    for (const call of this.#open) {
      const { id, caller } = call
      if (caller.end !== undefined) this.#open.delete(call)
      else this.#check('callEnds', !this.#isOverdue(call), () => `call ${id} of ${caller.label} has no outcome`)
    }
  }

  #isOverdue({ at, timeoutMs }: Call): boolean {
    return this.#truth.now > at + timeoutMs + lateMs + this.#truth.delaySince(at)
  }
}
