import type { Random } from '../../common/pure/random.js'
import { choose, type Policy } from '../../work/routing/selection.js'
import type { KnownAgent } from './agent-registry.js'
import type { Candidate, Selector, SelectorName } from '../types.js'

const policies: Readonly<Record<Exclude<SelectorName, 'all'>, Policy>> = {
  least_loaded: 'least-loaded',
  random: 'random',
  rr: 'round-robin',
}

/** Most routes with a remembered position for `rr`. */
const maxRoundRobinRoutes = 1_024

/** Whether a value is the name of a selector. */
export function isSelectorName(name: unknown): name is SelectorName {
  return typeof name === 'string' && (name === 'all' || Object.hasOwn(policies, name))
}

/** Applies selectors to the agents of a route. */
export class AgentSelector {
  readonly #random: Random
  /** Number of `rr` choices, by route. */
  readonly #roundRobinCounters = new Map<string, number>()

  constructor(random: Random) {
    this.#random = random
  }

  /** Returns the chosen agents; none if there are no candidates. */
  choose(selector: SelectorName | Selector, type: string, candidates: readonly KnownAgent[]): readonly KnownAgent[] {
    if (selector === 'all') return candidates
    if (typeof selector === 'function') return applySelector(selector, type, candidates)
    const chosen = choose(policies[selector], candidates, this.#random, () => this.#nextRoundRobinIndex(type))
    return chosen === undefined ? [] : [chosen]
  }

  #nextRoundRobinIndex(type: string): number {
    const index = this.#roundRobinCounters.get(type) ?? 0
    if (this.#roundRobinCounters.size >= maxRoundRobinRoutes) this.#roundRobinCounters.clear()
    this.#roundRobinCounters.set(type, index + 1)
    return index
  }
}

/** Calls a selector function. It may modify the list that it receives, and return agents that are not in it. */
function applySelector(selector: Selector, type: string, candidates: readonly KnownAgent[]): readonly KnownAgent[] {
  const result = selector([...candidates], type) ?? []
  const chosen: readonly unknown[] = Array.isArray(result) ? result : [result]
  const names = new Set(chosen.map((each) => (typeof each === 'string' ? each : (each as Candidate | null)?.identity)))
  return candidates.filter(({ identity }) => names.has(identity))
}
