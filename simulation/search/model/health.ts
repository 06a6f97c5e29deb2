import type { Fact, FactOf } from '../facts.js'
import { stopMs } from '../plan.js'
import type { Check } from './rules.js'
import { entryOf, type Part, type Process, type Truth } from './truth.js'

/** What an entry counts towards `maxStateBytes` beside key and value; and a deletion in a map, at most. */
const entryBytes = 100
const deletionBytes = 500
/** A signed entry also stores its proof: a head with an Ed25519 signature, and up to eight hashes. */
const proofBytes = 250
/** How much smaller than the limit the key or value of a shared entry may have to be. */
const sharedHeadBytes = 310

interface Account {
  /** What each key counts towards `maxStateBytes`. Expired ones stay here, which errs on the peer's side. */
  readonly entries: Map<string, number>
  bytes: number
  eventBytes: number
  isHeld: boolean
  /** Errors that handlers threw and the peer has not emitted yet. */
  unreported: number
}

/** Limits, backpressure and errors of each process. */
export class Health implements Part {
  readonly #truth: Truth
  readonly #check: Check
  /** All that was ever written to maps. */
  #sharedBytes = 0
  /** Stopped peers whose machines have vanished, and peers that some other one has reported as failed. */
  readonly #silenced = new Set<string>()
  readonly #failed = new Set<string>()
  readonly #accounts = new Map<Process, Account>()

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  take(fact: Fact, process: Process): void {
    const account = entryOf(this.#accounts, process, () => ({
      entries: new Map(),
      bytes: 0,
      eventBytes: 0,
      isHeld: false,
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
    // Early releases count shared entries towards the limit of their writer.
    const isMixed = this.#truth.processes.some(({ isEarlyRelease }) => isEarlyRelease)
    const overhead = entryBytes + (this.#truth.world.signed === true ? proofBytes : 0)
    switch (fact.is) {
      case 'set':
        if (fact.space === 'maps') this.#sharedBytes += entryBytes + fact.key.length + fact.bytes
        if (fact.space === 'maps' && !isMixed) return
        return count(account, fact.space + fact.key, overhead + fact.key.length + fact.bytes)
      case 'deleted':
        return count(account, fact.space + fact.key, fact.space === 'keys' || !isMixed ? 0 : deletionBytes)
      case 'said':
        return void (account.eventBytes += entryBytes + fact.bytes)
      case 'tracked':
      case 'untracked':
        return count(account, String(fact.id), fact.is === 'tracked' ? entryBytes + overhead : 0)
      case 'refused':
        return this.#check(
          'refusal',
          isAtLimit(fact, process, account, isMixed ? undefined : this.#sharedBytes),
          () =>
            `${process.label} holds about ${account.bytes} bytes, and ` +
            `${fact.op} of ${fact.bytes} threw ${fact.message}`,
        )
      case 'held':
      case 'drained':
      case 'stopping':
        account.isHeld = fact.is === 'held'
        return
      case 'silenced':
        return void this.#silenced.add(process.name)
      case 'peer:stop':
        return void (fact.reason === 'failed' && this.#failed.add(fact.peer))
      case 'threw':
        return void account.unreported++
      case 'error':
        if (fact.isOwn) account.unreported--
        return this.#check('crash', fact.isOwn, () => `${process.label} emitted ${fact.message}`)
      case 'peer:rejected':
        if (this.#isRightRejection(fact.reason, process)) return this.#check.excuse('rejection')
        return this.#check(
          'rejection',
          fact.reason.includes('leaves out') && this.#hasOtherLimits(process),
          () => `${process.label} rejected: ${fact.reason}`,
        )
      case 'unconfirmed':
        if (this.#mayLackReceipts(process) || this.#isTooMuch(account)) return this.#check.excuse('lastKeys')
        return this.#check('lastKeys', false, () => `stop() of ${process.label} threw ${fact.message}`)
      default:
    }
  }

  settled(): void {
    for (const [process, { isHeld, unreported }] of this.#accounts) {
      if (!process.isRunning) continue
      this.#check('hang', !isHeld, () => `a write of ${process.label} returned false, and no drain followed`)
      this.#check('errors', unreported === 0, () => `${process.label} threw ${unreported} errors more than it emitted`)
    }
  }

  /** Whether the network has had the fault that a peer reports. */
  #isRightRejection(reason: string, process: Process): boolean {
    const { reach, settledAt } = this.#truth
    if (reason.includes('another key')) return reach.rejectsUntil >= settledAt
    return reason.includes('does not get through') && !reach.isUntouched(process, settledAt)
  }

  /** Whether a peer that stops may have been unable to reach another one. */
  #mayLackReceipts(process: Process): boolean {
    const { isCalm, reach, processes } = this.#truth
    if (isCalm) return false
    if ([...this.#silenced].some((name) => this.#failed.has(name))) return true
    const hasEndedUnseen = ({ end, isConfirmed }: Process): boolean => end === 'vanish' || !isConfirmed
    return process.isReleased || !reach.isFaultless(process.endedAt) || processes.some(hasEndedUnseen)
  }

  /** Whether a lowered threshold leaves so small a window that sending takes a good part of the time of `stop()`. */
  #isTooMuch({ bytes, eventBytes }: Account): boolean {
    const {
      world: { thresholds, latencyMs },
      slowness,
    } = this.#truth
    const roundTrips = (bytes + eventBytes + this.#sharedBytes) / ((thresholds.queuedBytesHigh ?? Infinity) / 2)
    return roundTrips * 2 * latencyMs[1] > (stopMs * slowness) / 3
  }

  #hasOtherLimits({ limits }: Process): boolean {
    const sizes = ['maxKeyBytes', 'maxValueBytes', 'maxStateBytes'] as const
    return this.#truth.processes.some((other) => sizes.some((size) => other.limits[size] !== limits[size]))
  }
}

function count(account: Account, key: string, bytes: number): void {
  account.bytes += bytes - (account.entries.get(key) ?? 0)
  account.entries.set(key, bytes)
}

function isAtLimit(refusal: FactOf<'refused'>, { limits }: Process, account: Account, sharedBytes?: number): boolean {
  const { op, bytes, keyBytes } = refusal
  // half of the limit is left for what the peer stores for itself
  const limit = op === 'say' ? limits.maxEventBytes : limits.maxStateBytes
  const isSharedFull = op !== 'delete' && 2 * ((sharedBytes ?? Infinity) + bytes) > (limits.maxSharedBytes ?? Infinity)
  const isOwnFull = 2 * ((op === 'say' ? account.eventBytes : account.bytes) + bytes) > limit
  const isFull = refusal.isShared ? isSharedFull || (sharedBytes === undefined && isOwnFull) : isOwnFull
  switch (refusal.code) {
    case 'ERR_TOO_LARGE':
      return isFull || bytes + sharedHeadBytes > limits.maxValueBytes || keyBytes + 16 > limits.maxKeyBytes
    case 'ERR_OVERLOAD':
      return isFull || account.isHeld
    case 'ERR_VALUE':
      return refusal.isNested
    default:
      return false
  }
}
