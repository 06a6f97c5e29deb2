import { randomChance, pick, seededRandom, type Random } from '../../lib/common/pure/random.js'
import { CallGenerator } from './calls/generate-plan.js'
import { handlerKinds, timingPresets, type Command, type Feature, type KeyScope, type World } from './plan.js'
import { flatShapes, nestedShapes, type Payload } from './values.js'

const keys = ['a', '鍵', 'b', 'größe', 'c']

type WorkloadTrait = 'burst' | 'large' | 'nested' | 'lifetime' | 'delete' | 'react'

/** Generates the random commands that the test programs run. */
export class CommandGenerator {
  readonly #world: World
  readonly #random: Random
  readonly #slowness: number
  /**
   * How many more entries and bytes the plan's commands are allowed to write. This is limited because each write costs
   * CPU time on every peer.
   */
  readonly #budget: { entries: number; bytes: number }
  readonly #lifetimesMs: readonly number[]
  readonly #calls: CallGenerator
  #keyPrefixCount = 0
  /**
   * The probability of each workload trait, such as bursts or large values, in this run. It is 0 if the trait is
   * disabled.
   */
  readonly #chances: Record<WorkloadTrait, number>
  /** The keys that commands write. There are only a few, so that writes conflict. */
  readonly #keys: readonly string[]
  /**
   * The random generator and probability for `setDefault` commands. The generator is separate so that adding these
   * commands doesn't change the other steps that a random seed produces.
   */
  readonly #defaults: { readonly random: Random; readonly chance: number }

  constructor(world: World, peers: number, random: Random) {
    this.#world = world
    this.#random = random
    this.#slowness = timingPresets[world.pace].slowness
    this.#budget = { entries: this.#oneOf(8_000, 8_000, 8_000, 40_000) / peers, bytes: 24_000_000 / peers }
    this.#keys = keys.slice(0, this.#oneOf(1, 2, keys.length))
    this.#lifetimesMs = this.#oneOf([20], [3_000], [20, 1_000, 10_000, 100_000, 3_600_000])
    const chance = (...shares: number[]): number => this.#oneOf(0, ...shares)
    this.#chances = {
      burst: chance(0.1, 0.4),
      large: chance(0, 0.05, 0.3),
      nested: chance(0, 0, 0.1),
      lifetime: chance(0.2, 0.7),
      delete: chance(0.2, 0.4),
      react: chance(0, 0.15),
    }
    this.#calls = new CallGenerator(random)
    const defaultsRandom = seededRandom(world.seed).fork('defaults')
    this.#defaults = {
      random: defaultsRandom,
      chance: world.features.includes('maps') ? (pick(defaultsRandom, [0, 0.3, 1]) ?? 0) : 0,
    }
  }

  /**
   * Randomly returns either a `setDefault` command or undefined. The command uses either a key that other commands also
   * write, or the key `id`, which is only ever written by `setDefault`.
   */
  default(): Command | undefined {
    const { random, chance } = this.#defaults
    if (!randomChance(random, chance)) return undefined
    const key = pick(random, [...this.#keys, 'id']) as string
    const [size, count] = [pick(random, [10, 30]) as number, pick(random, [1, 1, 1, 3]) as number]
    return { op: 'default', space: 'maps', key, shape: 'text', size, count, heedsDrain: false }
  }

  next(): Command {
    const payload = this.#randomPayload()
    const wanted = this.#shouldUseTrait('burst') ? this.#oneOf(3, 10, 40, 150, 700, 3_000, 12_000) : 1
    const use = this.#createCommand(
      this.#oneOf(...this.#world.features),
      payload,
      this.#takeFromBudget(wanted, payload.size),
    )
    if (!this.#shouldUseTrait('react')) return use
    const command = this.#oneOf(use, use, { op: 'throw' }, { op: 'stop' })
    return { op: 'react', on: this.#oneOf(...handlerKinds), command }
  }

  burst(): Command {
    const payload = { shape: 'bytes', size: this.#oneOf(30, 1_000, 1_000) } as const
    const count = this.#takeFromBudget(this.#oneOf(150, 700, 3_000), payload.size)
    return this.#createCommand(this.#oneOf(...this.#world.features), payload, count)
  }

  /**
   * Returns commands that write enough data to use part of a peer's `maxStateBytes`, or to exceed it. Sometimes they
   * then delete those keys and write others.
   */
  fill(): Command[] {
    const space = this.#oneOf('keys', 'maps' as const)
    // Write at most about 1 MiB. The tests with millions of entries cover reaching the default limit.
    const maxStateBytes = Math.min(1 << 20, this.#oneOf(...this.#world.profiles).maxStateBytes)
    const size = Math.ceil(Math.min(1_000, maxStateBytes >> 8) * this.#oneOf(0.05, 1))
    const wanted = Math.ceil((this.#oneOf(0.4, 0.9, 1.2) * maxStateBytes) / (size + 100))
    const writing = {
      space,
      shape: 'bytes',
      size,
      count: this.#takeFromBudget(wanted, size),
      heedsDrain: false,
    } as const
    const [key, other] = [`${this.#keyPrefixCount++}.`, `${this.#keyPrefixCount++}.`]
    const followUps: Command[] = [
      { op: 'delete', space, key, count: writing.count },
      { op: 'set', key: other, ...writing },
    ]
    return [{ op: 'set', key, ...writing }, ...followUps.slice(0, this.#oneOf(0, 1, 2))]
  }

  #createCommand(feature: Feature, payload: Payload, count: number): Command {
    const writing = { ...payload, count, heedsDrain: randomChance(this.#random, 0.5) }
    switch (feature) {
      case 'keys':
      case 'maps':
        return this.#createWriteCommand(feature, writing)
      case 'beliefs':
        return this.#createWriteCommand(feature, { ...writing, shape: 'text', size: 20, count: Math.min(count, 20) })
      case 'events': {
        const durationMS = this.#oneOf(0, 500, 20_000, 20_000, 3_600_000) * this.#slowness
        const [newcomers, buffer] = [randomChance(this.#random, 0.8), randomChance(this.#random, 0.15)]
        return { op: 'say', ...writing, durationMS, newcomers, buffer }
      }
      case 'calls':
        return this.#calls.next(payload, count)
      case 'presence':
        if (this.#shouldUseTrait('delete')) return { op: 'untrack', count }
        return { op: 'track', name: this.#oneOf(...this.#keys), count }
      case 'counters':
        return { op: 'add', amount: this.#oneOf(1, 1, 41, -7, 0.1, 0.7) }
      default:
        return feature satisfies never
    }
  }

  #createWriteCommand(space: KeyScope, writing: Payload & { count: number; heedsDrain: boolean }): Command {
    const isLong = space === 'keys' && this.#shouldUseTrait('large')
    const key = isLong ? 'k'.repeat(this.#randomSizeNearLimit('maxKeyBytes')) : this.#oneOf(...this.#keys)
    if (this.#shouldUseTrait('delete')) return { op: 'delete', space, key, count: writing.count }
    const hasLifetime = space !== 'beliefs' && this.#shouldUseTrait('lifetime')
    const ttlMs = this.#oneOf(...this.#lifetimesMs) * this.#slowness
    return { op: 'set', space, key, ...writing, ...(hasLifetime && { ttlMs }) }
  }

  #randomPayload(): Payload {
    if (this.#shouldUseTrait('nested'))
      return { shape: this.#oneOf(...nestedShapes), size: 1 + this.#random.below(120) }
    const shape = this.#oneOf(...flatShapes)
    if (shape === 'number') return { shape, size: 0 }
    const large = this.#oneOf(
      1_300 + this.#random.below(200),
      20_000,
      70_000,
      this.#randomSizeNearLimit('maxValueBytes'),
    )
    const size = this.#shouldUseTrait('large') && large < this.#budget.bytes ? large : this.#oneOf(10, 30, 100, 1_000)
    return { shape, size }
  }

  #randomSizeNearLimit(name: 'maxKeyBytes' | 'maxValueBytes'): number {
    const limit = this.#oneOf(...this.#world.profiles)[name]
    return limit + this.#oneOf(-this.#random.below(Math.min(400, limit)), -this.#random.below(12), 1)
  }

  #takeFromBudget(wanted: number, size: number): number {
    const budget = this.#budget
    const count = Math.max(1, Math.floor(Math.min(wanted, budget.entries / 2, budget.bytes / 2 / (size + 1))))
    budget.entries -= count
    budget.bytes -= count * size
    return count
  }

  #shouldUseTrait(what: WorkloadTrait): boolean {
    return randomChance(this.#random, this.#chances[what])
  }

  #oneOf<T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
