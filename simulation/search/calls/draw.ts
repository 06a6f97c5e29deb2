import { happens, pick, type Random } from '../../../lib/common/pure/random.js'
import type { Payload } from '../values.js'
import type { CallCommand, CallLimits } from './plan.js'

export function drawCallLimits(random: Random): CallLimits {
  const oneOf = (...items: number[]): number => pick(random, items) as number
  return { concurrency: oneOf(256, 4, 1), queue: oneOf(1_024, 1_024, 4, 0), maxPending: oneOf(10_000, 10_000, 40) }
}

/** Draws the calls of a run. */
export class CallCommands {
  readonly #random: Random
  readonly #chances: Record<'fail' | 'select', number>

  constructor(random: Random) {
    this.#random = random
    this.#chances = { fail: this.#oneOf(0, 0.1, 0.6), select: this.#oneOf(0, 0.3, 1) }
  }

  next(payload: Payload, count: number): CallCommand {
    return {
      op: 'call',
      ...payload,
      count: Math.min(count, 300),
      takesMs: this.#oneOf(0, 0, 20, 8_000),
      fails: happens(this.#random, this.#chances.fail),
      timeout: this.#oneOf(50, 2_000, 30_000),
      idempotent: happens(this.#random, 0.3),
      ...(happens(this.#random, this.#chances.select) && { key: this.#oneOf('a', 'b') }),
    }
  }

  #oneOf<T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
