import type { Fact, FactOf } from '../facts.js'
import type { RuleChecker } from '../model/rules.js'
import type { SubModel, ProcessState, RunGroundTruth } from '../model/truth.js'
import { defaultTimeoutMs } from './plan.js'

/**
 * A call must not be lost if its caller or worker is unresponsive for up to this long. This is slightly less than the
 * library's five-minute timeout.
 */
const maxUnresponsiveMs = 290_000
/** Deadlines are grouped into time buckets, so a call can time out up to one bucket late. */
const deadlineToleranceMs = 300
const expectedErrorCodes = new Set([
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

interface CallRecord extends FactOf<'called'> {
  readonly caller: ProcessState
  /** The process that ran each attempt. */
  readonly workers: ProcessState[]
  /** The error code, if the call failed with an error that says it didn't run. */
  notExecutedCode: string | undefined
}

/** Checks how often and where each call runs, how it settles, and that it leaks no resources. */
export class CallModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  readonly #calls = new Map<number, CallRecord>()
  readonly #pendingCalls = new Set<CallRecord>()
  #round = new RoundState()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  /** Records a network fault, which is assumed to last until the next `settle` step. */
  onNetworkFault(): void {
    this.#round.isNetworkHealthy = false
  }

  onFact(fact: Fact, process: ProcessState): void {
    this.#round.onFact(fact, process)
    switch (fact.is) {
      case 'called': {
        const call = { ...fact, caller: process, workers: [], notExecutedCode: undefined }
        this.#calls.set(fact.id, call)
        return void this.#pendingCalls.add(call)
      }
      case 'executed':
      case 'answered':
      case 'failed':
        return this.#trackCall(fact, process)
      case 'streamed': {
        const { id, places, expected = places.length } = fact
        const isWhole = places.length === expected && places.every((place, i) => place === i)
        return this.#check(
          'streamWhole',
          isWhole,
          () => `stream ${id} gives ${places.slice(0, 30).join()} for ${expected} values`,
        )
      }
      case 'rested': {
        const isFree = Object.values(fact.held).every((count) => count === 0)
        return this.#check('callFrees', isFree, () => `${process.label} holds ${JSON.stringify(fact.held)}`)
      }
      default:
    }
  }

  #trackCall(fact: FactOf<'executed' | 'answered' | 'failed'>, process: ProcessState): void {
    const call = this.#calls.get(fact.id)
    const value = fact.is === 'executed' ? fact.input : fact.is === 'answered' ? fact.result : fact.id
    this.#check(
      'intact',
      call !== undefined && value === fact.id,
      () => `${process.label} gets ${value} in call ${fact.id}`,
    )
    if (call === undefined) return
    if (fact.is === 'executed') this.#checkExecution(call, process)
    else this.#checkOutcome(call, fact.is === 'failed' ? fact : undefined)
    this.#check(
      'callOnce',
      call.workers.length === 0 || call.notExecutedCode === undefined,
      () => `call ${call.id} was executed, but failed with ${call.notExecutedCode} and without maybeExecuted`,
    )
  }

  #checkExecution(call: CallRecord, worker: ProcessState): void {
    const { id, key, caller, workers } = call
    const round = this.#round
    const isFirst = call.kind === 'gather' ? !workers.includes(worker) : workers.length === 0
    workers.push(worker)
    this.#check('callOnce', isFirst || call.idempotent, () => `${worker.label} begins call ${id} again`)
    if (key === undefined) return
    if (round.mayHaveMembershipChanged(caller)) return this.#check.excuse('callKey')
    const previous = round.workers.get(key) ?? worker
    round.workers.set(key, worker)
    this.#check(
      'callKey',
      previous === worker,
      () => `key ${key} moves from ${previous.label} to ${worker.label} with call ${id}`,
    )
    if (call.waits || (call.idempotent && !this.#truth.isMembershipStable)) return this.#check.excuse('callOrder')
    const lane = `${caller.number} ${key}`
    const last = round.lastStartedCallIds.get(lane) ?? id
    round.lastStartedCallIds.set(lane, id)
    this.#check('callOrder', last <= id, () => `${worker.label} begins call ${id} of key ${key} after call ${last}`)
  }

  #checkOutcome(call: CallRecord, failure: FactOf<'failed'> | undefined): void {
    const { id, caller } = call
    const fails = (): string => `call ${id} of ${caller.label} fails with ${failure?.code}`
    this.#pendingCalls.delete(call)
    this.#check('callEnds', !this.#isOverdue(call), () => `call ${id} of ${caller.label} ends after its deadline`)
    if (call.isProbe) this.#check('callSucceeds', failure === undefined || failure.code === 'ERR_OVERLOAD', fails)
    else if (call.workers.length > 0) {
      if (this.#mayBeLost(call)) this.#check.excuse('callSurvives')
      else this.#check('callSurvives', failure?.code !== 'ERR_PEER_LOST', fails)
    }
    if (failure === undefined && call.kind === 'push') this.#round.accepted.push(call)
    if (failure === undefined) return
    this.#check('callEnds', expectedErrorCodes.has(failure.code), fails)
    if (!failure.maybeExecuted && failure.code !== 'ERR_HANDLER') call.notExecutedCode = failure.code
  }

  #mayBeLost({ at, caller, workers }: CallRecord): boolean {
    const truth = this.#truth
    const round = this.#round
    if (!round.isNetworkHealthy || truth.maxDelaySince(at) > maxUnresponsiveMs) return true
    // A process that starts with a skewed clock can switch to a new incarnation while it is running.
    const hasChanged = (process: ProcessState): boolean =>
      !process.isRunning || process.startedAt > at || (truth.hasClockSkew && !truth.startedBeforeRound(process))
    return hasChanged(caller) || workers.some(hasChanged)
  }

  onSettled(): void {
    this.#checkPushes()
    this.#round = new RoundState()
    for (const call of this.#pendingCalls) {
      const { id, caller } = call
      if (caller.end !== undefined) this.#pendingCalls.delete(call)
      else this.#check('callEnds', !this.#isOverdue(call), () => `call ${id} of ${caller.label} has no outcome`)
    }
  }

  /**
   * Checks that every accepted push ran, unless a timeout or a shutdown dropped it and the workers counted it as
   * dropped. The caller doesn't learn which worker accepted a push, so a push is also exempt if any worker was killed
   * after it was sent.
   */
  #checkPushes(): void {
    const { accepted, killedAt, stoppedAt, dropped } = this.#round
    let missing = 0
    for (const { id, at, workers, timeoutMs } of accepted) {
      const hasRun = workers.length > 0
      if (!hasRun && killedAt >= at) {
        this.#check.excuse('pushRuns')
        continue
      }
      const isRight = hasRun || ((timeoutMs !== undefined || stoppedAt >= at) && ++missing <= dropped)
      this.#check('pushRuns', isRight, () => `push ${id} was accepted and never ran; workers count ${dropped} dropped`)
    }
  }

  #isOverdue({ at, kind, timeoutMs, abortMs = Infinity, pausesMs }: CallRecord): boolean {
    const limitMs = Math.min(abortMs, timeoutMs ?? (kind === 'stream' ? Infinity : defaultTimeoutMs))
    return this.#truth.now > at + limitMs + pausesMs + deadlineToleranceMs + this.#truth.maxDelaySince(at)
  }
}

/** Tracks what has happened since the previous `settle` step finished. */
class RoundState {
  /** The worker for each routing key. */
  readonly workers = new Map<string, ProcessState>()
  /** The ID of the last call that started, by caller and routing key. */
  readonly lastStartedCallIds = new Map<string, number>()
  readonly accepted: CallRecord[] = []
  dropped = 0
  killedAt = -Infinity
  stoppedAt = -Infinity
  isNetworkHealthy = true
  #haveProcessesChanged = false
  readonly #processesThatSawDeath = new Set<ProcessState>()

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'dropped') this.dropped += fact.count
    if (fact.is === 'killed') this.killedAt = fact.at
    if (fact.is === 'stopped') this.stoppedAt = fact.at
    if (fact.is === 'peer:stop') this.#processesThatSawDeath.add(process)
    if (fact.is === 'started' || fact.is === 'stopping' || fact.is === 'killed') this.#haveProcessesChanged = true
  }

  /** Whether the set of workers that a caller sees might have changed since the last `settle` step. */
  mayHaveMembershipChanged(caller: ProcessState): boolean {
    return this.#haveProcessesChanged || this.#processesThatSawDeath.has(caller)
  }
}
