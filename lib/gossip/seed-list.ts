import type { SeedKind } from './joining/seeds.js'
import type { RunState } from './run-state.js'

/** Stores the seeds, which survive `leave` and `start`, and receives lookup results. `joining/seeds.ts` dials them. */
export class SeedList {
  readonly #run: RunState
  readonly #own: { readonly name: string }
  readonly #kinds = new Map<string, SeedKind>()
  #hasFunction = false

  constructor(run: RunState, own: { readonly name: string }) {
    this.#run = run
    this.#own = own
  }

  /** Whether there is a seed or a seed function. */
  get hasAny(): boolean {
    return this.#kinds.size > 0 || this.#hasFunction
  }

  entries(): Iterable<[string, SeedKind]> {
    return this.#kinds
  }

  /** Adds a seed, which is contacted until it responds. Returns false for a known seed or this peer's own address. */
  add(address: string, kind: SeedKind = 'given', now = this.#run.now): boolean {
    if (address === this.#own.name) return false
    const { running } = this.#run
    const known = this.#kinds.get(address)
    this.#kinds.set(address, known ?? kind)
    running?.seeds.add(address, known ?? kind)
    if (known === undefined && running?.memberList.liveCount === 0) running.joining.start(now)
    return known === undefined
  }

  /** Called before `start` if a seed function will supply addresses through {@link SeedList.list}. */
  expectFunction(): void {
    this.#hasFunction = true
  }

  /** Sets the addresses that a seed resolves to, until `leave`. Those that aren't live members are contacted. */
  list(seed: string, addresses: readonly string[], now: number): void {
    this.#run.running?.seeds.list(seed, addresses, now)
  }

  /** Whether a hostname lookup or the seed function has yet to return its addresses. */
  set isLookingUp(isLookingUp: boolean) {
    if (this.#run.running !== undefined) this.#run.running.joining.isLookingUp = isLookingUp
  }
}
