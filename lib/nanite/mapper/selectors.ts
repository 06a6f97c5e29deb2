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
const turnsMax = 1_024

/** Whether a value is the name of a selector. */
export function isSelectorName(name: unknown): name is SelectorName {
  return typeof name === 'string' && (name === 'all' || Object.hasOwn(policies, name))
}

/** Applies selectors to the agents of a route. */
export class AgentSelector {
  readonly #random: Random
  /** Number of `rr` choices, by route. */
  readonly #turns = new Map<string, number>()

  constructor(random: Random) {
    this.#random = random
  }

  /** Returns the chosen agents; none if there are no candidates. */
  choose(selector: SelectorName | Selector, type: string, among: readonly KnownAgent[]): readonly KnownAgent[] {
    if (selector === 'all') return among
    if (typeof selector === 'function') return apply(selector, type, among)
    const chosen = choose(policies[selector], among, this.#random, () => this.#turn(type))
    return chosen === undefined ? [] : [chosen]
  }

  #turn(type: string): number {
    const turn = this.#turns.get(type) ?? 0
    if (this.#turns.size >= turnsMax) this.#turns.clear()
    this.#turns.set(type, turn + 1)
    return turn
  }
}

/** Calls a selector function. It may modify the list that it receives, and return agents that are not in it. */
function apply(selector: Selector, type: string, among: readonly KnownAgent[]): readonly KnownAgent[] {
  const result = selector([...among], type) ?? []
  const chosen: readonly unknown[] = Array.isArray(result) ? result : [result]
  const names = new Set(chosen.map((each) => (typeof each === 'string' ? each : (each as Candidate | null)?.identity)))
  return among.filter(({ identity }) => names.has(identity))
}
