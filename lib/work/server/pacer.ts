import type { Clock } from '../../common/time/clock.js'
import type { Handler } from '../types.js'

/** Resolves when another process has read the calls that were passed to it. Never rejects. */
export type Probe = () => Promise<unknown>

/** Begins a call, and returns its timeout; undefined if it has ended or is shed. */
type Begin = () => number | undefined

/** The share of its calls' timeout for which a batch may block the process. */
const batchShare = 1 / 8
/** A few quick calls prove little about the next ones. */
const growthMax = 4

const probes = new WeakMap<Handler, Probe>()

/** Marks a handler that passes its calls to another process. */
export function paced(handler: Handler, probe: Probe): Handler {
  probes.set(handler, probe)
  return handler
}

/**
 * Keeps the backlog of a blocked process in this one, where it can be shed. Calls begin in batches, each when the
 * process has read the one before. Single calls would starve a process whose event loop turns slowly.
 */
export class Pacer {
  readonly #probe: Probe
  /** Oldest first; undefined while no probe is under way. */
  #held: Set<Begin> | undefined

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

  /** The first call begins at once. Otherwise all calls could be shed, and no success would end the shedding. */
  add(begin: Begin, clock: Clock): void {
    if (this.#held === undefined) void this.#release((this.#held = new Set([begin])), clock)
    else this.#held.add(begin)
  }

  async #release(held: Set<Begin>, clock: Clock): Promise<void> {
    const probeMs = async (): Promise<number> => {
      const sentAt = clock.now()
      await this.#probe()
      return clock.now() - sentAt
    }
    /** The time that a probe takes without calls. */
    let idleMs: number | undefined
    for (let size = 1; ;) {
      let [begun, timeoutMs] = [0, Infinity]
      for (const begin of held) {
        if (begun >= size) break
        held.delete(begin)
        const its = begin()
        if (its !== undefined) [begun, timeoutMs] = [begun + 1, Math.min(timeoutMs, its)]
      }
      const tookMs = begun === 0 ? 0 : await probeMs()
      if (held.size === 0) break
      idleMs = Math.min(idleMs ?? (await probeMs()), tookMs)
      size = Math.max(1, Math.floor(begun * Math.min(growthMax, (timeoutMs * batchShare) / (tookMs - idleMs))))
    }
    this.#held = undefined
  }
}
