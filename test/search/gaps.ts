import { randomChance, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import { timingPresets, type Command, type Plan, type StartStep, type Step } from './plan.js'
import { countMachines, limitRange, runningAfter, settle } from './rewrite.js'

/**
 * Maximum cluster size for the steps in this file. Every peer receives all writes, so larger clusters take too much CPU
 * time.
 */
const maxPeers = 6
/** The approximate overhead of a log entry, in addition to its value. */
const entryOverheadBytes = 150

/** Generates steps for the end of a plan, which test whether a peer can miss keys or events without noticing. */
export class MissedDataStepGenerator {
  readonly #basePlan: Plan
  readonly #random: Random
  readonly #isMixed: boolean
  readonly #slowness: number
  readonly #steps: Step[] = []
  #machineCount: number

  constructor(before: Plan, isMixed: boolean, random: Random) {
    this.#basePlan = before
    this.#random = random
    this.#isMixed = isMixed
    this.#slowness = timingPresets[before.world.pace].slowness
    this.#machineCount = countMachines(before.steps)
  }

  generate(): Step[] {
    const { features } = this.#basePlan.world
    const { length } = this.#getRunningPeers()
    if (length === 0 || length > maxPeers) return []
    if (features.includes('keys')) this.#joinDuringKeyUpdates()
    if (features.includes('events')) this.#publishWhileUnreachable()
    return this.#steps
  }

  /**
   * Adds steps in which peers join while a writer keeps updating its keys, at a rate that the joining peers' links can
   * carry.
   */
  #joinDuringKeyUpdates(): void {
    const writer = this.#oneOf(...this.#getRunningPeers())
    const size = this.#oneOf(200, 1_000)
    const bytes = Math.min(this.#oneOf(400_000, 1_000_000), limitRange(this.#basePlan, 'maxStateBytes')[0] / 2)
    const keys = Math.floor(bytes / (size + entryOverheadBytes))
    const set = { op: 'set', space: 'keys', key: 'hot ', shape: 'bytes', size, heedsDrain: false } as const
    this.#addCommand(writer, { ...set, count: keys })
    this.#addSteps(settle)
    const everyMs = this.#oneOf(1, 1, 4)
    this.#addCommand(writer, { ...set, count: 3_000, pace: { everyMs, keys, stride: this.#oneOf(keys - 1, 7_919) } })
    for (let left = this.#oneOf(2, 3); left > 0; left--) {
      const start = this.#createStartStep(this.#oneOf(...this.#getRunningPeers()))
      const bandwidth = { receiveBytesPerSecond: (this.#oneOf(3, 5) * (size + entryOverheadBytes) * 1_000) / everyMs }
      if (randomChance(this.#random, 0.8)) this.#addSteps({ op: 'throttle', machines: [start.machine], bandwidth })
      this.#addSteps({ op: 'wait', ms: this.#oneOf(1, 200) }, start, { op: 'ready' })
    }
    this.#addSteps(settle)
  }

  /**
   * Adds steps that publish events while one receiver is partitioned or stalled, so that the events can expire or be
   * evicted before the receiver returns. The sender is a peer that the receiver already knows, a new or restarted peer,
   * or a peer that the receiver forgets in the meantime.
   */
  #publishWhileUnreachable(): void {
    while (this.#getRunningPeers().length < 3)
      this.#addSteps(this.#createStartStep(this.#oneOf(...this.#getRunningPeers())), { op: 'ready' })
    if (this.#steps.at(-1)?.op === 'ready') this.#addSteps(settle)
    const [{ machine }, seed, known] = shuffle(this.#random, this.#getRunningPeers()) as [
      StartStep,
      StartStep,
      StartStep,
    ]
    if (randomChance(this.#random, 0.5)) this.#publish(known)
    const forgottenMs = Math.min(limitRange(this.#basePlan, 'forgetAfterMS')[1], 30_000) + 10_000 * this.#slowness
    const ms = this.#oneOf(3_000, 10_000, forgottenMs)
    this.#addSteps(this.#oneOf<Step>({ op: 'partition', machines: [machine] }, { op: 'stall', machine, ms }))
    const kind = this.#oneOf('known', 'new', 'restarted')
    const sender = kind === 'known' ? known : this.#createStartStep(seed, kind === 'new' ? undefined : known.machine)
    if (kind === 'restarted') this.#addSteps({ op: 'end', machine: known.machine, how: this.#oneOf('kill', 'stop') })
    if (kind !== 'known') this.#addSteps(sender, { op: 'wait', ms: this.#oneOf(1, 1_500) })
    for (let left = this.#oneOf(1, 3); left > 0; left--) this.#publish(sender)
    this.#addSteps({ op: 'wait', ms }, settle)
  }

  #publish(sender: StartStep): void {
    const durationMS = this.#oneOf(500, 2_000, 20_000, 3_600_000)
    const writing = { shape: 'bytes', size: 1_000, count: this.#oneOf(1, 3, 100), heedsDrain: false } as const
    this.#addCommand(sender, {
      op: 'say',
      ...writing,
      durationMS,
      newcomers: randomChance(this.#random, 0.8),
      buffer: false,
    })
    this.#addSteps({ op: 'wait', ms: 100 })
  }

  #createStartStep({ machine: seed, seeds, profile, listens }: StartStep, machine = this.#machineCount++): StartStep {
    const step: StartStep = { op: 'start', machine, seeds: seeds === 'name' ? seeds : [seed], profile, listens }
    // Always draw this random number, so that a random seed produces the same steps in a mixed cluster.
    const otherRelease = this.#random.below(2) === 0 && this.#isMixed
    return otherRelease ? { ...step, otherRelease } : step
  }

  #getRunningPeers(): StartStep[] {
    return runningAfter([...this.#basePlan.steps, ...this.#steps])
  }

  #addCommand({ machine }: StartStep, command: Command): void {
    this.#addSteps({ op: 'run', machine, command })
  }

  #addSteps(...steps: Step[]): void {
    this.#steps.push(...steps)
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
