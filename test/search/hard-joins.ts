import { randomChance, pick, type Random } from '../../lib/common/pure/random.js'
import { convergenceTimeoutMs, timingPresets, type Command, type Plan, type StartStep, type Step } from './plan.js'
import { countMachines, limitRange, runningAfter, settle } from './rewrite.js'

/** The probability of a round with a long-lasting obstacle to joining. */
const blockedJoinChance = 0.25
/** The probability of a round with joins during an overload, if the run uses keys. */
const overloadChance = 0.7
/** The lowest `maxPeers` option in any plan. */
const maxPeers = 6
/** The approximate overhead of a log entry, in addition to its value. */
const entryOverheadBytes = 150
/**
 * A `keepUp` step is allowed the time for this many copies of the live data, plus `convergenceTimeoutMs`.
 * `test/search/README.md` explains why.
 */
const maxCopies = 12

/**
 * Generates steps for the end of a plan, in which peers join during an outage or an overload. They use a new cluster,
 * because the time limits depend on the amount of data, and a small cluster is cheap to simulate.
 */
export class HardJoinGenerator {
  readonly #basePlan: Plan
  readonly #random: Random
  readonly #isMixed: boolean
  readonly #steps: Step[] = []
  /** The machine of the first peer, which always runs the current sources. */
  readonly #writer: number
  readonly #machines: number[] = []

  constructor(before: Plan, isMixed: boolean, random: Random) {
    this.#basePlan = before
    this.#random = random
    this.#isMixed = isMixed
    this.#writer = countMachines(before.steps)
  }

  generate(): Step[] {
    const isBlocked = randomChance(this.#random, blockedJoinChance)
    const isOverloaded = randomChance(this.#random, overloadChance) && this.#basePlan.world.features.includes('keys')
    if (!isBlocked && !isOverloaded) return []
    for (const { machine } of runningAfter(this.#basePlan.steps)) this.#steps.push({ op: 'end', machine, how: 'kill' })
    this.#start([])
    for (let left = this.#oneOf(0, 0, 1, 2); left > 0; left--) this.#start([this.#writer])
    this.#steps.push(settle)
    if (isBlocked) this.#joinDuringOutage()
    if (isOverloaded) this.#joinDuringOverload()
    return this.#steps
  }

  /** Adds steps in which a peer is rejected, partitioned or without DNS, often for longer than `joined()` waits. */
  #joinDuringOutage(): void {
    const machines = [this.#writer + this.#machines.length]
    const fault = this.#oneOf<Step>(
      { op: 'lookups', isOutage: true },
      { op: 'reject', machines },
      { op: 'partition', machines },
    )
    this.#write(this.#writer, 'before ')
    this.#steps.push(settle, fault)
    const seeds = fault.op === 'lookups' ? 'name' : this.#oneOf<StartStep['seeds']>('name', [this.#writer])
    const machine = this.#start(seeds, this.#oneOf({}, { joinTimeoutMs: 5_000 }, { joinTimeoutMs: 95_000 }))
    this.#steps.push({ op: 'wait', ms: this.#oneOf(6_000, 15_000) })
    this.#write(machine, 'during ')
    this.#steps.push({ op: 'wait', ms: this.#oneOf(1, 30_000, 90_000, 130_000) })
    // The event expires unless the outage ends first, and a peer that has founded a cluster by now must count it.
    const event = { shape: 'number', size: 0, count: 1, heedsDrain: false, newcomers: true, buffer: false } as const
    this.#run(this.#writer, { op: 'say', ...event, durationMS: 2_000 })
    this.#steps.push({ op: 'wait', ms: this.#oneOf(1, 5_000) }, settle)
  }

  /**
   * Adds steps in which peers join while a writer exceeds the capacity of its uplink or of their downlinks. Peers that
   * start close together also copy from each other.
   */
  #joinDuringOverload(): void {
    const plan = this.#basePlan
    const writer = this.#writer
    const bytesPerSecond = this.#oneOf(50_000, 100_000)
    const size = Math.min(this.#oneOf(1_000, 4_000), limitRange(plan, 'maxValueBytes')[0] / 2)
    const bytes = Math.min(this.#oneOf(40_000, 160_000), limitRange(plan, 'maxStateBytes')[0] / 2)
    const keys = Math.floor(bytes / (size + entryOverheadBytes))
    const joinerCount = Math.min(this.#oneOf(1, 1, 2, 4), maxPeers - this.#machines.length)
    const isUplink = randomChance(this.#random, 0.5)
    const readers = isUplink ? this.#machines.length - 1 + joinerCount : 1
    const everyMs = ((1_000 * size) / (this.#oneOf(0.8, 1.6, 3) * bytesPerSecond)) * (isUplink ? 1 : 0.5)
    const durationMS = plan.world.features.includes('events') ? this.#oneOf(0, 1_000, 3_000) : 0
    const copyMs = (1_000 * readers * (bytes + (size * durationMS) / everyMs)) / bytesPerSecond
    const limitMs = Math.round(maxCopies * copyMs + convergenceTimeoutMs * timingPresets[plan.world.pace].slowness)

    const value = { shape: 'bytes', size, heedsDrain: false } as const
    const set = { op: 'set', space: 'keys', key: 'load ', ...value } as const
    const status = { ...set, key: 'status ', shape: 'number', size: 0 } as const
    // The writes outlast both `keepUp` steps, and end at the `settle` step. Without a `stride`, the switch for
    // `overload-delays-heartbeats` can remove them.
    const hasStride = !isUplink || this.#machines.length === 1
    const paced = (everyMs: number, keys: number) => ({
      count: Math.ceil((3 * limitMs) / everyMs),
      pace: { everyMs, keys, ...(hasStride && { stride: this.#oneOf(1, keys - 1, 7_919) }) },
    })
    this.#run(writer, { ...set, count: keys })
    if (randomChance(this.#random, 0.7)) this.#run(writer, { ...status, key: 'status 0', count: 1 })
    const joiners = Array.from({ length: joinerCount }, (_, i) => writer + this.#machines.length + i)
    this.#steps.push(
      settle,
      isUplink
        ? { op: 'throttle', machines: [writer], bandwidth: { sendBytesPerSecond: bytesPerSecond } }
        : { op: 'throttle', machines: joiners, bandwidth: { receiveBytesPerSecond: bytesPerSecond } },
    )
    this.#run(writer, { ...set, ...paced(everyMs, keys) })
    this.#run(writer, { ...status, ...paced(this.#oneOf(20, 100), 1) })
    if (durationMS > 0)
      this.#run(writer, { op: 'say', ...value, ...paced(everyMs, 1), durationMS, newcomers: true, buffer: false })
    this.#steps.push({ op: 'wait', ms: this.#oneOf(1, 300, 5_000) })
    const gapMs = this.#oneOf(0, 100, 400, 1_000)
    for (let left = joinerCount; left > 0; left--) {
      this.#start([this.#oneOf(writer, this.#oneOf(...this.#machines))])
      this.#steps.push({ op: 'wait', ms: gapMs })
    }
    // The second step requires values that were written after all peers had joined.
    this.#steps.push({ op: 'keepUp', limitMs }, { op: 'keepUp', limitMs }, settle)
  }

  #start(seeds: StartStep['seeds'], options: Pick<StartStep, 'joinTimeoutMs'> = {}): number {
    const machine = this.#writer + this.#machines.length
    const profile = this.#random.below(this.#basePlan.world.profiles.length)
    const listens = randomChance(this.#random, 0.8)
    // Always draw this random number, so that a random seed produces the same steps in a mixed cluster.
    const otherRelease = this.#random.below(3) === 0 && this.#isMixed && machine !== this.#writer
    this.#steps.push({
      op: 'start',
      machine,
      seeds,
      profile,
      listens,
      ...options,
      ...(otherRelease && { otherRelease }),
    })
    this.#machines.push(machine)
    return machine
  }

  #write(machine: number, key: string): void {
    for (const space of ['keys', 'maps'] as const)
      this.#run(machine, { op: 'set', space, key, shape: 'text', size: 100, count: 3, heedsDrain: false })
  }

  #run(machine: number, command: Command): void {
    this.#steps.push({ op: 'run', machine, command })
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
