import type { Handler } from '../types.js'

/** Resolves when another process has read the calls that were passed to it. Never rejects. */
export type Probe = () => Promise<unknown>

const probes = new WeakMap<Handler, Probe>()

/** Marks a handler that passes its calls to another process. */
export function paced(handler: Handler, probe: Probe): Handler {
  probes.set(handler, probe)
  return handler
}

/**
 * Keeps the backlog of a blocked process in this one, where it can be shed. The held calls go on together, because
 * one call for each probe would starve a process whose event loop turns slowly.
 */
export class Pacer {
  readonly #probe: Probe
  /** Oldest first; undefined while no probe is under way. */
  #held: (() => void)[] | undefined

  /** Undefined for a handler that runs in this process. */
  static of(handler: Handler): Pacer | undefined {
    const probe = probes.get(handler)
    return probe && new Pacer(probe)
  }

  private constructor(probe: Probe) {
    this.#probe = probe
  }

  get isHolding(): boolean {
    return this.#held !== undefined
  }

  /**
   * Calls `begin` at once, or when the process has read the call before. If each call waited for a probe, a slow
   * process could have all of them shed, and no success would end the shedding.
   */
  add(begin: () => void): void {
    if (this.#held !== undefined) return void this.#held.push(begin)
    const held: (() => void)[] = (this.#held = [])
    begin()
    void this.#probe().then(() => {
      // a call that is shed frees its slot for a further one, which is appended
      for (const each of held) each()
      this.#held = undefined
    })
  }
}
