import { randomChance, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import { timingPresets, type Command, type WriteRate, type Plan, type Step } from './plan.js'
import { limitRange, runningAfter, settle } from './rewrite.js'

/**
 * Maximum cluster size for the low-bandwidth steps. Every peer receives a copy of every write, which costs CPU time.
 */
const maxPeers = 8
/** The duration of the partition, which is long enough for each side to declare the other dead. */
const partitionMs = 6_000

/**
 * Generates steps for the end of a plan, which write more data than low-bandwidth links can carry and then let the
 * peers catch up.
 */
export class LowBandwidthGenerator {
  readonly #basePlan: Plan
  readonly #random: Random
  readonly #slowness: number
  readonly #features: readonly ('keys' | 'maps' | 'events')[]
  /** The running machines, in random order. */
  readonly #machines: readonly number[]
  readonly #bytesPerSecond: number
  readonly #valueBytes: number

  constructor(before: Plan, random: Random) {
    this.#basePlan = before
    this.#random = random
    this.#slowness = timingPresets[before.world.pace].slowness
    this.#features = before.world.features.filter((name) => name === 'keys' || name === 'maps' || name === 'events')
    this.#machines = shuffle(random, runningAfter(before.steps)).map(({ machine }) => machine)
    this.#bytesPerSecond = this.#oneOf(50_000, 100_000)
    // Small values travel in datagrams, and large ones over connections.
    this.#valueBytes = Math.min(this.#oneOf(1_000, 1_000, 4_000), limitRange(before, 'maxValueBytes')[0] / 2)
  }

  generate(): Step[] {
    const { length } = this.#machines
    if (length < 2 || length > maxPeers || this.#features.length === 0) return []
    // Only partition if `forgetAfterMS` is long, because peers that have forgotten each other aren't guaranteed to
    // reconnect.
    const mayPartition = limitRange(this.#basePlan, 'forgetAfterMS')[0] >= 120_000
    const steps =
      mayPartition && randomChance(this.#random, 0.4) ? this.#createPartitionSteps() : this.#createOverloadSteps()
    return [...steps, { op: 'catchUp' }, settle]
  }

  /**
   * Returns steps in which one or more writers exceed the capacity of their own uplinks, or of one reader's downlink.
   */
  #createOverloadSteps(): Step[] {
    const [reader = 0, ...others] = this.#machines
    const writers = others.slice(0, this.#oneOf(1, 1, 3))
    const isReaderThrottled = randomChance(this.#random, 0.4)
    const copies = isReaderThrottled ? writers.length : others.length
    const ms = this.#oneOf(10_000, 20_000)
    const everyMs = Math.ceil((1_000 * this.#valueBytes * copies) / (this.#oneOf(2, 2, 3) * this.#bytesPerSecond))
    const pace = { everyMs, keys: this.#oneOf(16, 64) }
    return [
      isReaderThrottled
        ? this.#createThrottleStep([reader], 'receive')
        : this.#createThrottleStep(this.#machines, 'send'),
      ...writers.map((machine) => this.#createWriteStep(machine, Math.floor(ms / everyMs), { pace })),
      { op: 'wait', ms },
    ]
  }

  /**
   * Returns steps in which all peers write during a partition. The partition then heals, on links that need several
   * seconds to transfer the backlog.
   */
  #createPartitionSteps(): Step[] {
    const machines = this.#machines
    const side = machines.slice(0, this.#oneOf(1, machines.length >> 1))
    const bytes = (this.#oneOf(3, 8) * this.#bytesPerSecond) / (machines.length - side.length)
    const wait: Step = { op: 'wait', ms: partitionMs * this.#slowness }
    return [
      { op: 'partition', machines: side },
      wait,
      ...machines.map((machine) =>
        this.#createWriteStep(machine, Math.ceil(bytes / this.#valueBytes), { durationMS: 600_000 }),
      ),
      wait,
      { op: 'heal' },
      this.#createThrottleStep(this.#oneOf(side, machines), 'send', 'receive'),
    ]
  }

  #createThrottleStep(machines: readonly number[], ...ways: ('send' | 'receive')[]): Step {
    const bandwidth = Object.fromEntries(ways.map((way) => [`${way}BytesPerSecond`, this.#bytesPerSecond]))
    return { op: 'throttle', machines, bandwidth }
  }

  #createWriteStep(machine: number, count: number, how: { pace?: WriteRate; durationMS?: number }): Step {
    const { durationMS = 20_000 * this.#slowness, ...paced } = how
    const heedsDrain = randomChance(this.#random, 0.25)
    const writing = { shape: 'bytes', size: this.#valueBytes, count, heedsDrain, ...paced } as const
    const feature = this.#oneOf(...this.#features)
    const command: Command =
      feature === 'events'
        ? { op: 'say', ...writing, durationMS, newcomers: true, buffer: false }
        : { op: 'set', space: feature, key: `${machine} narrow `, ...writing }
    return { op: 'run', machine, command }
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
