import type { SeedKind } from './joining/seeds.js'
import type { RunState } from './run-state.js'

/** Stores the seeds, which survive `leave` and `start`, and receives lookup results. `joining/seeds.ts` dials them. */
export class SeedList {
  readonly #runState: RunState
  readonly #localPeer: { readonly name: string }
  readonly #kindsBySeed = new Map<string, SeedKind>()
  #hasSeedFunction = false

  constructor(run: RunState, own: { readonly name: string }) {
    this.#runState = run
    this.#localPeer = own
  }

  /** Whether there is a seed or a seed function. */
  get hasAny(): boolean {
    return this.#kindsBySeed.size > 0 || this.#hasSeedFunction
  }

  entries(): Iterable<[string, SeedKind]> {
    return this.#kindsBySeed
  }

  /** Adds a seed, which is contacted until it responds. Returns false for a known seed or this peer's own address. */
  add(address: string, kind: SeedKind = 'given', now = this.#runState.now): boolean {
    if (address === this.#localPeer.name) return false
    const { running } = this.#runState
    const known = this.#kindsBySeed.get(address)
    this.#kindsBySeed.set(address, known ?? kind)
    running?.seeds.add(address, known ?? kind)
    if (known === undefined && running?.memberList.liveCount === 0) running.joining.start(now)
    return known === undefined
  }

  /** Called before `start` if a seed function will supply addresses through {@link SeedList.list}. */
  expectFunction(): void {
    this.#hasSeedFunction = true
  }

  /** Sets the addresses that a seed resolves to, until `leave`. Those that aren't live members are contacted. */
  list(seed: string, addresses: readonly string[], now: number): void {
    this.#runState.running?.seeds.list(seed, addresses, now)
  }

  /** Whether a hostname lookup or the seed function has yet to return its addresses. */
  set isLookingUp(isLookingUp: boolean) {
    if (this.#runState.running !== undefined) this.#runState.running.joining.isResolvingSeeds = isLookingUp
  }
}
