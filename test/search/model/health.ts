import type { Fact, FactOf } from '../facts.js'
import { stopTimeoutMs } from '../plan.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/** How many bytes each entry counts toward `maxStateBytes`, in addition to its key and value. */
const entryOverheadBytes = 100
/**
 * The additional bytes that a signed entry stores as proof: a header with an Ed25519 signature, and up to eight hashes.
 */
const signatureOverheadBytes = 250
/** The header of a map entry, which counts toward `maxValueBytes`. */
const sharedEntryHeaderBytes = 8

interface ProcessUsage {
  /**
   * How many bytes each key counts toward `maxStateBytes`. Expired keys aren't removed from this map, which only makes
   * the check more lenient.
   */
  readonly entries: Map<string, number>
  bytes: number
  eventBytes: number
  isAwaitingDrain: boolean
  /** Number of errors that handlers have thrown and that the peer hasn't emitted as `error` events yet. */
  unreported: number
}

/** Checks each process's limits, backpressure and errors. */
export class LimitsAndErrorsModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /** The total size of everything that was ever written to maps. */
  #sharedBytes = 0
  /**
   * `#peersOnDownHosts` contains the stopped peers whose machines have gone down. `#failedPeers` contains the peers
   * that another peer reported as failed.
   */
  readonly #peersOnDownHosts = new Set<string>()
  readonly #failedPeers = new Set<string>()
  readonly #usage = new Map<ProcessState, ProcessUsage>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    const usage = getOrCreate(this.#usage, process, () => ({
      entries: new Map(),
      bytes: 0,
      eventBytes: 0,
      isAwaitingDrain: false,
      unreported: 0,
    }))
    if ('view' in fact) {
      const { altered } = fact.view
      this.#check(
        'intact',
        altered.length === 0,
        () => `${process.label} kept value ${altered[0]}, and that has changed`,
      )
    }
    const overhead = entryOverheadBytes + (this.#truth.world.signed === true ? signatureOverheadBytes : 0)
    switch (fact.is) {
      case 'set':
        if (fact.space === 'maps') return void (this.#sharedBytes += entryOverheadBytes + fact.key.length + fact.bytes)
        return setEntrySize(usage, fact.space + fact.key, overhead + fact.key.length + fact.bytes)
      case 'deleted':
        return setEntrySize(usage, fact.space + fact.key, 0)
      case 'said':
        return void (usage.eventBytes += entryOverheadBytes + fact.bytes)
      case 'tracked':
      case 'untracked':
        return setEntrySize(usage, String(fact.id), fact.is === 'tracked' ? entryOverheadBytes + overhead : 0)
      case 'refused':
        return this.#check(
          'refusal',
          isAtLimit(fact, process, usage, this.#sharedBytes),
          () =>
            `${process.label} holds about ${usage.bytes} bytes, and ` +
            `${fact.op} of ${fact.bytes} threw ${fact.message}`,
        )
      case 'held':
      case 'drained':
      case 'stopping':
        usage.isAwaitingDrain = fact.is === 'held'
        return
      case 'silenced':
        return void this.#peersOnDownHosts.add(process.name)
      case 'peer:stop':
        return void (fact.reason === 'failed' && this.#failedPeers.add(fact.peer))
      case 'threw':
        return void usage.unreported++
      case 'error':
        if (fact.isOwn) usage.unreported--
        return this.#check('crash', fact.isOwn, () => `${process.label} emitted ${fact.message}`)
      case 'peer:rejected':
        if (this.#isExpectedRejection(fact, process)) return this.#check.excuse('rejection')
        return this.#check(
          'rejection',
          fact.code === 'size:entries' && this.#hasDifferentLimits(process),
          () => `${process.label} rejected: ${fact.reason}`,
        )
      case 'unconfirmed':
        if (this.#mayLackReceipts(process) || this.#isTooSlowToFlush(usage)) return this.#check.excuse('lastKeys')
        return this.#check('lastKeys', false, () => `stop() of ${process.label} threw ${fact.message}`)
      default:
    }
  }

  onSettled(): void {
    for (const [process, { isAwaitingDrain, unreported }] of this.#usage) {
      if (!process.isRunning) continue
      this.#check('hang', !isAwaitingDrain, () => `a write of ${process.label} returned false, and no drain followed`)
      this.#check('errors', unreported === 0, () => `${process.label} threw ${unreported} errors more than it emitted`)
    }
  }

  /** Whether an injected network fault explains the rejection that a peer reported. */
  #isExpectedRejection({ code, reason }: FactOf<'peer:rejected'>, process: ProcessState): boolean {
    const { reach, settledAt } = this.#truth
    // `rejectable-transport.ts` gives this reason. Its code would also match an invalid signature.
    if (reason.includes('another key')) return reach.rejectsUntil >= settledAt
    return code === 'blocked' && !reach.wasUnaffected(process, settledAt)
  }

  /** Whether a peer that is shutting down might have been unable to reach another peer. */
  #mayLackReceipts(process: ProcessState): boolean {
    const { isFaultFree, reach, processes } = this.#truth
    if (isFaultFree) return false
    if ([...this.#peersOnDownHosts].some((name) => this.#failedPeers.has(name))) return true
    const hasEndedUnseen = ({ end, wasStopConfirmed }: ProcessState): boolean => end === 'vanish' || !wasStopConfirmed
    return !reach.isFaultFreeSince(process.endedAt) || processes.some(hasEndedUnseen)
  }

  /**
   * Whether the peer might be too slow to flush its data at shutdown, meaning that it needs over a third of the
   * `stop()` timeout. This happens if a lowered `highWaterMarkBytes` threshold makes the send window very small.
   */
  #isTooSlowToFlush({ bytes, eventBytes }: ProcessUsage): boolean {
    const {
      world: { thresholds, latencyMs },
      slowness,
    } = this.#truth
    const roundTrips = (bytes + eventBytes + this.#sharedBytes) / ((thresholds.highWaterMarkBytes ?? Infinity) / 2)
    return roundTrips * 2 * latencyMs[1] > (stopTimeoutMs * slowness) / 3
  }

  #hasDifferentLimits({ limits }: ProcessState): boolean {
    const sizes = ['maxKeyBytes', 'maxValueBytes', 'maxStateBytes'] as const
    return this.#truth.processes.some((other) => sizes.some((size) => other.limits[size] !== limits[size]))
  }
}

function setEntrySize(usage: ProcessUsage, key: string, bytes: number): void {
  usage.bytes += bytes - (usage.entries.get(key) ?? 0)
  usage.entries.set(key, bytes)
}

function isAtLimit(
  rejection: FactOf<'refused'>,
  { limits }: ProcessState,
  usage: ProcessUsage,
  sharedBytes: number,
): boolean {
  const { op, bytes, keyBytes } = rejection
  // Treat a limit as reached once it is half used, because the peer's internal data counts toward it too.
  const limit = op === 'say' ? limits.maxEventBytes : limits.maxStateBytes
  const isSharedFull = op !== 'delete' && 2 * (sharedBytes + bytes) > (limits.maxSharedBytes ?? Infinity)
  const isOwnFull = 2 * ((op === 'say' ? usage.eventBytes : usage.bytes) + bytes) > limit
  const isFull = rejection.isShared ? isSharedFull : isOwnFull
  switch (rejection.code) {
    case 'ERR_TOO_LARGE':
      return isFull || bytes + sharedEntryHeaderBytes > limits.maxValueBytes || keyBytes + 16 > limits.maxKeyBytes
    case 'ERR_OVERLOAD':
      return isFull || usage.isAwaitingDrain
    case 'ERR_VALUE':
      return rejection.isNested
    default:
      return false
  }
}
