import type { Fact, View } from '../facts.js'
import { IdLedger } from '../id-ledger.js'
import { isIdHappening } from '../writer-ids.js'
import type { Check, Rule } from './rules.js'
import { entryOf, type Part, type Process, type Truth } from './truth.js'

/** Sums of fractions differ by their order. */
const roundingMax = 1e-6

/** The least and the most that something can be. */
interface Range {
  low: number
  high: number
}

interface Share {
  sum: number
  /** What the cluster may hold of it, if the last additions are lost. */
  readonly held: Range
  /** All that it has ever been. */
  readonly ever: Range
  /** The writer IDs that it was added under. Empty for an earlier release. */
  readonly ids: Set<string>
}

/** The counter: the sum of what each process has added, under its own writer IDs or inherited ones. */
export class Counters implements Part {
  readonly #truth: Truth
  readonly #check: Check
  readonly #shares = new Map<Process, Share>()
  readonly #ids: IdLedger

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
    this.#ids = new IdLedger(check)
  }

  take(fact: Fact, process: Process): void {
    if (isIdHappening(fact)) this.#ids.take(fact, process.label)
    if (fact.is === 'id:used') this.#shares.get(process)?.ids.add(fact.id)
    // A real process can be killed before it has reported that it gave up an ID.
    if (fact.is === 'killed' && !this.#truth.isExact) this.#ids.forget(process.label)
    if (fact.is === 'added') {
      const share = entryOf(this.#shares, process, () => ({
        sum: 0,
        held: exactly(0),
        ever: exactly(0),
        ids: new Set<string>(),
      }))
      share.sum += fact.amount
      for (const range of [share.held, share.ever]) widen(range, exactly(share.sum))
    }
    if (!process.features.includes('counters')) return
    if (fact.is === 'joined' && this.#shares.size > 0) {
      if (this.#truth.holders.mustHold(process, fact)) this.#compare('joinedShared', process, fact.view)
      else this.#check.excuse('joinedShared')
    }
    if (fact.is === 'stopped' && this.#truth.isSettled(process)) this.#compare('afterStop', process, fact.view)
  }

  settled(allViews: ReadonlyMap<Process, View>): void {
    const { holders } = this.#truth
    if (holders.wasEmptied && this.#shares.size > 0) this.#check.excuse('sharedSurvives')
    for (const [process, { sum, held, ever, ids }] of this.#shares) {
      if (holders.keepsEntriesOf(process) || this.#haveRunningHolders(ids)) Object.assign(held, exactly(sum))
      else if (holders.wasEmptied) widen(held, ever)
    }
    const views = [...allViews].filter(([{ features }]) => features.includes('counters'))
    for (const [process, view] of views) {
      const [first = process, { counter } = view] = views[0] ?? []
      this.#compare('sharedSurvives', process, view)
      this.#check(
        'sharedAgrees',
        view.counter === counter,
        () => `${process.label} counts ${view.counter}, ${first.label} ${counter}`,
      )
    }
  }

  /** The holder of a writer ID has all that was added under it, whatever faults there were during the handoff. */
  #haveRunningHolders(ids: ReadonlySet<string>): boolean {
    const running = new Set<string | undefined>(this.#truth.running().map(({ label }) => label))
    return ids.size > 0 && [...ids].every((id) => running.has(this.#ids.holderOf(id)))
  }

  #compare(rule: Rule, process: Process, { counter }: View): void {
    const sum = exactly(0)
    for (const { held } of this.#shares.values()) {
      sum.low += held.low
      sum.high += held.high
    }
    const isRight = counter >= sum.low - roundingMax && counter <= sum.high + roundingMax
    this.#check(rule, isRight, () => `${process.label} counts ${counter} instead of ${sum.low} to ${sum.high}`)
  }
}

function exactly(value: number): Range {
  return { low: value, high: value }
}

function widen(range: Range, { low, high }: Range): void {
  range.low = Math.min(range.low, low)
  range.high = Math.max(range.high, high)
}
