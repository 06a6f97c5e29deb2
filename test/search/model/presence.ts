import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, findValueWriter, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/** The entries of a peer that was considered dead are listed again this long after it returns; see docs/shared.md. */
const restoreDelayMs = 1_000

/** Checks that presence lists contain exactly the entries that running processes are tracking. */
export class PresenceModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /** When each current presence entry was tracked, by ID. */
  readonly #trackedAtById = new Map<number, number>()
  /** The presence list that each process would build from its `join` and `leave` handlers. */
  readonly #listsFromHandlers = new Map<ProcessState, Set<number>>()
  /** For each process, when it discovered each peer, and when it last marked that peer as alive. */
  readonly #sightings = new Map<ProcessState, Map<string, { discoveredAt: number; aliveAt: number }>>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'tracked') this.#trackedAtById.set(fact.id, fact.at)
    if (fact.is === 'untracked') this.#trackedAtById.delete(fact.id)
    if (fact.is === 'peer:new' || fact.is === 'peer:start') {
      const sightings = getOrCreate(this.#sightings, process, () => new Map())
      const known = fact.is === 'peer:start' ? sightings.get(fact.peer) : undefined
      sightings.set(fact.peer, { discoveredAt: known?.discoveredAt ?? fact.at, aliveAt: fact.at })
    }
    if (fact.is === 'joined' && this.#truth.world.features.includes('presence')) this.#checkJoin(process, fact)
    if (fact.is !== 'entered' && fact.is !== 'left') return
    const { is, id, peer } = fact
    const copy = getOrCreate(this.#listsFromHandlers, process, () => new Set())
    this.#check(
      'intact',
      findValueWriter(this.#truth, id)?.name === peer,
      () => `${process.label} lists ${id} for ${peer}`,
    )
    this.#check('presence', copy.has(id) === (is === 'left'), () => `entry ${id} has ${is} twice at ${process.label}`)
    if (is === 'left') copy.delete(id)
    else copy.add(id)
  }

  #checkJoin(process: ProcessState, fact: FactOf<'joined'>): void {
    const truth = this.#truth
    const { view } = fact
    const mustHold = truth.holders.mustHaveData(process, fact)
    const listed = new Set(view.presence.map(([id]) => id))
    for (const [id, at] of this.#trackedAtById) {
      const owner = findValueWriter(truth, id)
      if (
        at >= truth.settledAt ||
        !owner?.isRunning ||
        !truth.startedBeforeRound(owner) ||
        this.#mayLackEntry(process, id)
      )
        continue
      const isSteady = !truth.mayBeForgotten(owner) && !this.#hasJustReturned(process, owner.name, fact.at)
      const isListed = truth.isFaultFree || (view.live.includes(owner.name) && isSteady)
      if (!mustHold || !isListed) this.#check.excuse('joinedShared')
      else this.#check('joinedShared', listed.has(id), () => `${process.label} lacks presence entry ${id}`)
    }
  }

  /** Whether a process knew a peer as dead until so recently that the peer's entries aren't restored yet. */
  #hasJustReturned(process: ProcessState, peer: string, now: number): boolean {
    const seen = this.#sightings.get(process)?.get(peer)
    return seen !== undefined && seen.aliveAt > seen.discoveredAt && now <= seen.aliveAt + restoreDelayMs
  }

  #mayLackEntry(process: ProcessState, id: number): boolean {
    return process.maySkipEntry(findValueWriter(this.#truth, id) as ProcessState, '', 0)
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    if (!this.#truth.world.features.includes('presence')) return
    const expected = new Set(
      [...this.#trackedAtById.keys()].filter((id) => findValueWriter(this.#truth, id)?.isRunning),
    )
    for (const [process, view] of views) {
      const listed = view.presence.map(([id]) => id)
      const reported = [...(this.#listsFromHandlers.get(process) ?? [])]
      for (const [rule, ids] of [
        ['presence', listed],
        ['handlers', reported],
      ] as const) {
        const present = new Set(ids)
        const isWhole = [...expected].every((id) => present.has(id) || this.#mayLackEntry(process, id))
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
