import { invalidArgument, isThenable } from '../../common/arguments.js'
import type { Random } from '../../common/pure/random.js'
import { choose, type Policy } from '../../work/routing/selection.js'
import type { KnownAgent } from './agent-registry.js'
import type { Candidate, Selector, SelectorName } from '../types.js'

const policiesBySelector: Readonly<Record<Exclude<SelectorName, 'all'>, Policy>> = {
  least_loaded: 'least-loaded',
  random: 'random',
  rr: 'round-robin',
}

/** Maximum number of routes for which the round-robin position is stored. */
const maxRoundRobinRoutes = 1_024

/** Whether a value is the name of a built-in selector. */
export function isSelectorName(name: unknown): name is SelectorName {
  return typeof name === 'string' && (name === 'all' || Object.hasOwn(policiesBySelector, name))
}

/** Selects among the agents that serve a route. */
export class AgentSelector {
  readonly #random: Random
  /** The number of round-robin selections made so far for each route. */
  readonly #roundRobinCounters = new Map<string, number>()

  constructor(random: Random) {
    this.#random = random
  }

  /** Returns the selected agents, or an empty array if there are no candidates. */
  choose(selector: SelectorName | Selector, type: string, candidates: readonly KnownAgent[]): readonly KnownAgent[] {
    if (selector === 'all') return candidates
    if (typeof selector === 'function') return applySelector(selector, type, candidates)
    const chosen = choose(policiesBySelector[selector], candidates, this.#random, () => this.#nextRoundRobinIndex(type))
    return chosen === undefined ? [] : [chosen]
  }

  #nextRoundRobinIndex(type: string): number {
    const index = this.#roundRobinCounters.get(type) ?? 0
    if (this.#roundRobinCounters.size >= maxRoundRobinRoutes) this.#roundRobinCounters.clear()
    this.#roundRobinCounters.set(type, index + 1)
    return index
  }
}

/**
 * Calls a custom selector function with a copy of the candidate list, which the function can modify. Any agents it
 * returns that aren't candidates are ignored.
 */
function applySelector(selector: Selector, type: string, candidates: readonly KnownAgent[]): readonly KnownAgent[] {
  const result = selector([...candidates], type) ?? []
  if (isThenable(result)) throw invalidArgument('the result of a selector', result, 'agents or their identities')
  const chosen: readonly unknown[] = Array.isArray(result) ? result : [result]
  const names = new Set(chosen.map((each) => (typeof each === 'string' ? each : (each as Candidate | null)?.identity)))
  return candidates.filter(({ identity }) => names.has(identity))
}
