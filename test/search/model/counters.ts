import type { Fact, PeerSnapshot } from '../facts.js'
import { WriterIdLedger } from '../id-ledger.js'
import { isWriterIdEvent } from '../writer-ids.js'
import type { RuleChecker, Rule } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/** The tolerance for comparing totals, because floating-point sums depend on the order of addition. */
const roundingTolerance = 1e-6

/** The lowest and highest possible values of a number. */
interface Range {
  low: number
  high: number
}

interface Share {
  sum: number
  /**
   * The range of values that the cluster can have for this share. The exact value is unknown if the last increments
   * might have been lost.
   */
  readonly held: Range
  /** The range of all values that the share has ever had. */
  readonly ever: Range
  /** The writer IDs (the keys of counter shares) that this process has used for increments. */
  readonly ids: Set<string>
  /** How far `held` was from `sum` before the latest increment. */
  lag: Range
  /**
   * How far the increments under earlier writer IDs can be from their sum. Each ID has its own share, so a later
   * increment can reach a peer before them.
   */
  earlierLag: Range
}

/** Checks that the counter equals the sum of all processes' increments, under their own or inherited writer IDs. */
export class CounterModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  readonly #shares = new Map<ProcessState, Share>()
  readonly #writerIds: WriterIdLedger

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
    this.#writerIds = new WriterIdLedger(check)
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (isWriterIdEvent(fact)) this.#writerIds.record(fact, process.label)
    if (fact.is === 'id:used') this.#onIdUsed(process, fact.id)
    // Stop tracking a killed process's writer IDs, because a real process can die before it reports that it released
    // one.
    if (fact.is === 'killed' && !this.#truth.hasExactTiming) this.#writerIds.forget(process.label)
    if (fact.is === 'added') {
      const share = getOrCreate(this.#shares, process, () => ({
        sum: 0,
        held: exactly(0),
        ever: exactly(0),
        ids: new Set<string>(),
        lag: exactly(0),
        earlierLag: exactly(0),
      }))
      share.lag = { low: share.held.low - share.sum, high: share.held.high - share.sum }
      share.sum += fact.amount
      includeSum(share)
    }
    if (!this.#truth.world.features.includes('counters')) return
    if (fact.is === 'joined' && this.#shares.size > 0) {
      if (this.#truth.holders.mustHaveData(process, fact)) this.#checkTotal('joinedShared', process, fact.view)
      else this.#check.excuse('joinedShared')
    }
    if (fact.is === 'stopped' && this.#truth.startedBeforeRound(process))
      this.#checkTotal('afterStop', process, fact.view)
  }

  #onIdUsed(process: ProcessState, id: string): void {
    const share = this.#shares.get(process)
    if (share === undefined || share.ids.has(id)) return
    share.ids.add(id)
    share.earlierLag = share.lag
    includeSum(share)
  }

  onSettled(allViews: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    const { holders, world } = this.#truth
    if (!world.features.includes('counters')) return
    if (holders.mayHaveLostSharedData && this.#shares.size > 0) this.#check.excuse('sharedSurvives')
    for (const [process, share] of this.#shares) {
      const { sum, held, ever, ids } = share
      if (holders.mustRetainEntriesOf(process) || this.#haveRunningHolders(ids)) {
        Object.assign(held, exactly(sum))
        share.earlierLag = exactly(0)
      } else if (holders.mayHaveLostSharedData) widen(held, ever)
    }
    const views = [...allViews]
    for (const [process, view] of views) {
      const [first = process, { counter } = view] = views[0] ?? []
      this.#checkTotal('sharedSurvives', process, view)
      this.#check(
        'sharedAgrees',
        view.counter === counter,
        () => `${process.label} counts ${view.counter}, ${first.label} ${counter}`,
      )
    }
  }

  /**
   * Whether each of these writer IDs currently belongs to a running process. That process has every increment that was
   * made with the ID, regardless of any faults during the handoff.
   */
  #haveRunningHolders(ids: ReadonlySet<string>): boolean {
    const running = new Set<string | undefined>(this.#truth.running().map(({ label }) => label))
    return ids.size > 0 && [...ids].every((id) => running.has(this.#writerIds.holderOf(id)))
  }

  #checkTotal(rule: Rule, process: ProcessState, { counter }: PeerSnapshot): void {
    const sum = exactly(0)
    for (const { held } of this.#shares.values()) {
      sum.low += held.low
      sum.high += held.high
    }
    const isRight = counter >= sum.low - roundingTolerance && counter <= sum.high + roundingTolerance
    this.#check(rule, isRight, () => `${process.label} counts ${counter} instead of ${sum.low} to ${sum.high}`)
  }
}

/** Adds the share's current sum to the values that other peers can have for it. */
function includeSum({ sum, held, ever, earlierLag }: Share): void {
  for (const range of [held, ever]) widen(range, { low: sum + earlierLag.low, high: sum + earlierLag.high })
}

function exactly(value: number): Range {
  return { low: value, high: value }
}

function widen(range: Range, { low, high }: Range): void {
  range.low = Math.min(range.low, low)
  range.high = Math.max(range.high, high)
}
