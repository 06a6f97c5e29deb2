import type { Fact, FactOf, View } from '../facts.js'
import type { Check } from './rules.js'
import { entryOf, writerOf, type Part, type Process, type Truth } from './truth.js'

/** Presence: the entries that the running processes track. */
export class Presence implements Part {
  readonly #truth: Truth
  readonly #check: Check
  /** When each entry began that has not been ended. */
  readonly #tracked = new Map<number, number>()
  /** The list that each program keeps with `join` and `leave`. */
  readonly #copies = new Map<Process, Set<number>>()

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  take(fact: Fact, process: Process): void {
    if (fact.is === 'tracked') this.#tracked.set(fact.id, fact.at)
    if (fact.is === 'untracked') this.#tracked.delete(fact.id)
    if (fact.is === 'joined' && process.features.includes('presence')) this.#joined(process, fact)
    if (fact.is !== 'entered' && fact.is !== 'left') return
    const { is, id, peer } = fact
    const copy = entryOf(this.#copies, process, () => new Set())
    this.#check('intact', writerOf(this.#truth, id)?.name === peer, () => `${process.label} lists ${id} for ${peer}`)
    this.#check('presence', copy.has(id) === (is === 'left'), () => `entry ${id} has ${is} twice at ${process.label}`)
    if (is === 'left') copy.delete(id)
    else copy.add(id)
  }

  #joined(process: Process, fact: FactOf<'joined'>): void {
    const truth = this.#truth
    const { view } = fact
    const mustHold = truth.holders.mustHold(process, fact)
    const listed = new Set(view.presence.map(([id]) => id))
    for (const [id, at] of this.#tracked) {
      const owner = writerOf(truth, id)
      if (at >= truth.settledAt || !owner?.isRunning || !truth.isSettled(owner) || this.#mayLack(process, id)) continue
      const isListed = truth.isCalm || (view.live.includes(owner.name) && !truth.mayBeForgotten(owner))
      if (!mustHold || !isListed) this.#check.excuse('joinedShared')
      else this.#check('joinedShared', listed.has(id), () => `${process.label} lacks presence entry ${id}`)
    }
  }

  #mayLack(process: Process, id: number): boolean {
    return process.mayLeaveOut(writerOf(this.#truth, id) as Process, '', 0)
  }

  settled(views: ReadonlyMap<Process, View>): void {
    const expected = new Set([...this.#tracked.keys()].filter((id) => writerOf(this.#truth, id)?.isRunning))
    for (const [process, view] of views) {
      if (!process.features.includes('presence')) continue
      const listed = view.presence.map(([id]) => id)
      const reported = [...(this.#copies.get(process) ?? [])]
      for (const [rule, ids] of [
        ['presence', listed],
        ['handlers', reported],
      ] as const) {
        const present = new Set(ids)
        const isWhole = [...expected].every((id) => present.has(id) || this.#mayLack(process, id))
        const isRight = isWhole && present.size === ids.length && ids.every((id) => expected.has(id))
        this.#check(
          rule,
          isRight,
          () => `${process.label} has ${ids.length} presence entries instead of ${expected.size}`,
        )
      }
    }
  }
}
