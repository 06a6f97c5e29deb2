import { randomChance, pick, shuffle, type Random } from '../../../lib/common/pure/random.js'
import type { Payload } from '../values.js'
import type { CallCommand, CallKind, CallLimits } from './plan.js'

export function generateCallLimits(random: Random): CallLimits {
  const oneOf = (...items: number[]): number => pick(random, items) as number
  return { concurrency: oneOf(256, 4, 1), queue: oneOf(1_024, 1_024, 4, 0), maxPending: oneOf(10_000, 10_000, 40) }
}

type CallTrait = 'fail' | 'select' | 'pieces' | 'burst' | 'block' | 'abort' | 'hang' | 'wait'

/** Maximum total size of the calls in one command, in bytes. A single call can exceed it. */
const maxCommandBytes = 4 << 20

/** Generates random call commands for a plan. */
export class CallGenerator {
  readonly #random: Random
  readonly #chances: Record<CallTrait, number>
  readonly #kinds: readonly CallKind[]

  constructor(random: Random) {
    this.#random = random.fork('calls')
    const chance = (...shares: number[]): number => this.#oneOf(0, ...shares)
    this.#chances = {
      fail: chance(0.1, 0.6),
      select: chance(0.3, 1),
      pieces: chance(0.2, 0.7),
      burst: chance(0.3),
      block: chance(0, 0.2),
      abort: chance(0.2, 0.6),
      hang: chance(0.3),
      wait: chance(0, 0.5),
    }
    this.#kinds = shuffle<CallKind>(this.#random, ['request', 'push', 'stream', 'gather']).slice(
      0,
      this.#oneOf(1, 2, 4),
    )
  }

  next(given: Payload, wanted: number): CallCommand {
    const kind = this.#oneOf(...this.#kinds)
    const large: Payload = { shape: this.#oneOf('bytes', 'text'), size: this.#oneOf(49_153, 65_536, 400_000) }
    const payload = this.#shouldUseTrait('pieces') ? large : given
    const affordable = Math.ceil(maxCommandBytes / (payload.size + 2_000) / (kind === 'gather' ? 20 : 1))
    const isBacklog = kind === 'push' && randomChance(this.#random, 0.4)
    const count = Math.min(isBacklog || this.#shouldUseTrait('burst') ? this.#oneOf(10, 60) : wanted, 300, affordable)
    const hasSource = randomChance(this.#random, kind === 'stream' ? 0.9 : 0.1)
    // Pushes never hang, because a hanging push holds its slot until its deadline, so a queue of them would outlast the
    // run.
    const hangs = hasSource && kind !== 'push' && this.#shouldUseTrait('hang')
    const timeout = this.#oneOf(undefined, undefined, this.#randomDelayMs() + 1, 2_000, 30_000)
    const isEndless = hangs && timeout === undefined
    return {
      op: 'call',
      kind,
      ...payload,
      count,
      takesMs: isBacklog ? 8_000 : this.#oneOf(0, 0, 20, 8_000),
      fails: this.#shouldUseTrait('fail'),
      idempotent: kind !== 'gather' && randomChance(this.#random, 0.3),
      ...(timeout !== undefined && { timeout }),
      ...(kind !== 'gather' && this.#shouldUseTrait('select') && { key: this.#oneOf('a', 'b') }),
      ...((kind === 'request' || kind === 'push') && this.#shouldUseTrait('wait') && { waits: true }),
      ...(count <= 3 && this.#shouldUseTrait('block') && { blocksMs: this.#oneOf(500, 3_000, 10_000) }),
      ...((isEndless || this.#shouldUseTrait('abort')) && { abortMs: this.#randomDelayMs() }),
      ...(hasSource && {
        source: this.#oneOf('generator', 'readable', 'iterator', 'emit' as const),
        chunks: Math.min(this.#oneOf(0, 1, 5, 20, 700), Math.ceil(affordable / count)),
        hangs,
      }),
      ...((kind === 'stream' || kind === 'gather') && {
        readMs: this.#oneOf(0, 0, 10),
        ...(this.#shouldUseTrait('abort') && { reads: this.#oneOf(1, 2, 10) }),
      }),
    }
  }

  /**
   * Picks a random delay for a timeout or abort, which can fire at any stage of a call: in transit, between fragments,
   * in the queue or in the handler.
   */
  #randomDelayMs(): number {
    return this.#random.below(this.#oneOf(3, 10, 100, 12_000))
  }

  #shouldUseTrait(what: CallTrait): boolean {
    return randomChance(this.#random, this.#chances[what])
  }

  #oneOf<T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
