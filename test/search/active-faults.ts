import type { Simulation } from '../../simulation/simulation.js'

/** Tracks a simulation's temporary faults by name, and removes each one when its time is up. */
export class ActiveFaults {
  readonly #sim: Simulation
  readonly #faultsByName = new Map<string, { readonly at: number; end(): void }>()

  constructor(sim: Simulation) {
    this.#sim = sim
  }

  has(name: string): boolean {
    return this.#faultsByName.has(name)
  }

  add(name: string, ms: number, end: () => void): void {
    this.#faultsByName.set(name, { at: this.#sim.now() + ms, end })
  }

  /** Advances time by `ms`, removing the faults that expire along the way. */
  async wait(ms: number): Promise<void> {
    const until = this.#sim.now() + ms
    for (const [name, fault] of [...this.#faultsByName].sort(([, a], [, b]) => a.at - b.at)) {
      if (fault.at > until) break
      await this.#sim.run(Math.max(0, fault.at - this.#sim.now()))
      this.#faultsByName.delete(name)
      fault.end()
    }
    await this.#sim.run(Math.max(0, until - this.#sim.now()))
  }
}
