import type { Fact, FactOf } from '../facts.js'
import type { Check } from '../model/rules.js'
import type { Part, Process, Truth } from '../model/truth.js'
import { defaultTimeoutMs } from './plan.js'

/** Calls wait for a silent peer for five minutes. */
const silenceMs = 290_000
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
  /** The process of each execution. */
  readonly workers: Process[]
  /** The code of an error which says that the call was not executed. */
  notExecuted: string | undefined
}

/** Calls: how often each runs, where, how it ends, and what it leaves behind. */
export class Calls implements Part {
  readonly #truth: Truth
  readonly #check: Check
  readonly #calls = new Map<number, Call>()
  readonly #open = new Set<Call>()
  #round = new Round()

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  /** The network has a fault until the cluster settles. */
  disturbed(): void {
    this.#round.isNetworkSound = false
  }

  take(fact: Fact, process: Process): void {
    this.#round.take(fact, process)
    switch (fact.is) {
      case 'called': {
        const call = { ...fact, caller: process, workers: [], notExecuted: undefined }
        this.#calls.set(fact.id, call)
        return void this.#open.add(call)
      }
      case 'executed':
      case 'answered':
      case 'failed':
        return this.#follow(fact, process)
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

  #follow(fact: FactOf<'executed' | 'answered' | 'failed'>, process: Process): void {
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
      call.workers.length === 0 || call.notExecuted === undefined,
      () => `call ${call.id} was executed, but failed with ${call.notExecuted} and without maybeExecuted`,
    )
  }

  #executed(call: Call, worker: Process): void {
    const { id, key, caller, workers } = call
    const round = this.#round
    const isFirst = call.kind === 'gather' ? !workers.includes(worker) : workers.length === 0
    workers.push(worker)
    this.#check('callOnce', isFirst || call.idempotent, () => `${worker.label} begins call ${id} again`)
    if (key === undefined) return
    if (round.hasOtherMembers(caller)) return this.#check.excuse('callKey')
    const former = round.workers.get(key) ?? worker
    round.workers.set(key, worker)
    this.#check(
      'callKey',
      former === worker,
      () => `key ${key} moves from ${former.label} to ${worker.label} with call ${id}`,
    )
    if (call.waits || (call.idempotent && !this.#truth.isSteady)) return this.#check.excuse('callOrder')
    const lane = `${caller.number} ${key}`
    const last = round.lastBegun.get(lane) ?? id
    round.lastBegun.set(lane, id)
    this.#check('callOrder', last <= id, () => `${worker.label} begins call ${id} of key ${key} after call ${last}`)
  }

  #ended(call: Call, failure: FactOf<'failed'> | undefined): void {
    const { id, caller } = call
    const fails = (): string => `call ${id} of ${caller.label} fails with ${failure?.code}`
    this.#open.delete(call)
    this.#check('callEnds', !this.#isOverdue(call), () => `call ${id} of ${caller.label} ends after its deadline`)
    if (call.isProbe) this.#check('callSucceeds', failure === undefined || failure.code === 'ERR_OVERLOAD', fails)
    else if (call.workers.length > 0) {
      if (this.#mayBeLost(call)) this.#check.excuse('callSurvives')
      else this.#check('callSurvives', failure?.code !== 'ERR_PEER_LOST', fails)
    }
    if (failure === undefined && call.kind === 'push') this.#round.accepted.push(call)
    if (failure === undefined) return
    this.#check('callEnds', codes.has(failure.code), fails)
    if (!failure.maybeExecuted && failure.code !== 'ERR_HANDLER') call.notExecuted = failure.code
  }

  #mayBeLost({ at, caller, workers }: Call): boolean {
    const truth = this.#truth
    const round = this.#round
    if (!round.isNetworkSound || truth.delaySince(at) > silenceMs) return true
    // A process that starts with a wrong clock may begin another incarnation while it runs.
    const hasChanged = (process: Process): boolean =>
      !process.isRunning || process.startedAt > at || (truth.areClocksWrong && !truth.isSettled(process))
    return hasChanged(caller) || workers.some(hasChanged)
  }

  settled(): void {
    this.#checkPushes()
    this.#round = new Round()
    for (const call of this.#open) {
      const { id, caller } = call
      if (caller.end !== undefined) this.#open.delete(call)
      else this.#check('callEnds', !this.#isOverdue(call), () => `call ${id} of ${caller.label} has no outcome`)
    }
  }

  /** A caller does not learn which worker took its push. So any worker that ended later may have held it. */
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

  #isOverdue({ at, kind, timeoutMs, abortMs = Infinity, pausesMs }: Call): boolean {
    const limitMs = Math.min(abortMs, timeoutMs ?? (kind === 'stream' ? Infinity : defaultTimeoutMs))
    return this.#truth.now > at + limitMs + pausesMs + lateMs + this.#truth.delaySince(at)
  }
}

/** What has happened since the cluster last settled. */
class Round {
  /** The worker of each key. */
  readonly workers = new Map<string, Process>()
  /** The last call that was begun, by caller and key. */
  readonly lastBegun = new Map<string, number>()
  readonly accepted: Call[] = []
  dropped = 0
  killedAt = -Infinity
  stoppedAt = -Infinity
  isNetworkSound = true
  #haveProcessesChanged = false
  readonly #sawDeath = new Set<Process>()

  take(fact: Fact, process: Process): void {
    if (fact.is === 'dropped') this.dropped += fact.count
    if (fact.is === 'killed') this.killedAt = fact.at
    if (fact.is === 'stopped') this.stoppedAt = fact.at
    if (fact.is === 'peer:stop') this.#sawDeath.add(process)
    if (fact.is === 'started' || fact.is === 'stopping' || fact.is === 'killed') this.#haveProcessesChanged = true
  }

  /** Whether a caller may see other workers than when the cluster settled. */
  hasOtherMembers(caller: Process): boolean {
    return this.#haveProcessesChanged || this.#sawDeath.has(caller)
  }
}
