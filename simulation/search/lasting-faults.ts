import { happens, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import { agreementMs, mtuMin, paces, type Command, type Plan, type StartStep, type Step, type World } from './plan.js'
import { commandsIn, rangeOf, runningAfter, settle } from './rewrite.js'
import { bytesOf } from './values.js'

/** From about here on, the largest datagram of any release fits. */
const mtuMax = 1_420
/** A sick peer, and two healthy ones that can keep or lose each other. */
const peersMin = 3
/** Larger clusters take too much CPU time for the waits, and each visitor copies all data. */
const peersMax = 30
const visited = { peersMax: 6, bytesMax: 50_000 }

/**
 * Draws the last rounds of a plan. Each has one fault that lasts, on a settled cluster. Programs write during it, and
 * are read before it ends.
 */
export class LastingFaults {
  readonly #before: Plan
  readonly #world: World
  readonly #random: Random
  readonly #steps: Step[] = []
  readonly #features: readonly ('keys' | 'maps' | 'events')[]
  #machines: number
  #writes = 0

  constructor(before: Plan, random: Random) {
    this.#before = before
    this.#world = before.world
    this.#random = random
    this.#features = before.world.features.filter((name) => name === 'keys' || name === 'maps' || name === 'events')
    this.#machines = 1 + Math.max(...before.steps.map((step) => ('machine' in step ? step.machine : 0)))
  }

  write(): Step[] {
    const { length } = this.#running()
    if (length === 0 || length > peersMax) return []
    const hasVisitors = this.#canAffordVisitors() && happens(this.#random, 0.6)
    const [deafen, narrow, endSeed] = [() => this.#deafen(), () => this.#narrow(), () => this.#endSeed()]
    // The visitors are soon forgotten, so the faults that meet large digests come first.
    const faults = hasVisitors ? [endSeed, narrow, deafen] : shuffle(this.#random, [deafen, narrow, endSeed])
    for (const begin of faults.slice(0, this.#oneOf(1, 2, 3))) {
      while (this.#running().length < peersMin) this.#add(this.#newcomer(), { op: 'ready' })
      if (hasVisitors && begin === endSeed) this.#visit()
      if (this.#steps.length > 0 && this.#steps.at(-1) !== settle) this.#add(settle)
      begin()
      for (let left = this.#oneOf(1, 2, 3); left > 0; left--) this.#writeAndInspect()
      this.#add(settle)
    }
    return this.#steps
  }

  // ---- faults

  #deafen(): void {
    this.#add({ op: 'deafen', machine: this.#any().machine })
  }

  #narrow(): void {
    if (happens(this.#random, 0.3)) this.#add(this.#newcomer())
    this.#add({ op: 'narrow', mtu: this.#oneOf(mtuMin, mtuMin, this.#between(mtuMin, mtuMax)) })
  }

  /** If the seeds are a name, or are down already, any process ends. */
  #endSeed(): void {
    const running = this.#running()
    const isSeed = ({ machine }: StartStep): boolean =>
      running.some((other) => other.machine !== machine && other.seeds !== 'name' && other.seeds.includes(machine))
    const { machine } = pick(this.#random, running.filter(isSeed)) ?? this.#any()
    this.#add({ op: 'end', machine, how: this.#oneOf('stop', 'kill', 'vanish') })
  }

  /** Leaves so many former members that a digest of all logs nearly fills a datagram, or outgrows it. */
  #visit(): void {
    const count = this.#between(140, 200)
    this.#add({ op: 'visit', first: this.#machines, count, seed: this.#any().machine })
    this.#machines += count
  }

  #canAffordVisitors(): boolean {
    const sizes = commandsIn(this.#before.steps).map((command) =>
      'count' in command ? command.count * (100 + ('shape' in command ? bytesOf(command) : 0)) : 0,
    )
    // the log of a former member is listed for half of this time
    const [forgetMs] = rangeOf(this.#before, 'forgetAfterMS')
    const isSmall = this.#running().length <= visited.peersMax && sizes.reduce((a, b) => a + b, 0) <= visited.bytesMax
    return isSmall && forgetMs >= 120_000
  }

  #newcomer(): StartStep {
    const model = this.#any()
    return { ...model, machine: this.#machines++, seeds: model.seeds === 'name' ? 'name' : [model.machine] }
  }

  // ---- programs

  /** Each writer is quiet before and after its write. A further write could free a batch that is stuck. */
  #writeAndInspect(): void {
    const { slowness } = paces[this.#world.pace]
    this.#add({ op: 'wait', ms: this.#oneOf(1, 1_000, 4_000) * slowness })
    for (const { machine } of shuffle(this.#random, this.#running()).slice(0, 4)) {
      const feature = pick(this.#random, this.#features)
      if (feature !== undefined) this.#add({ op: 'run', machine, command: this.#command(feature, slowness) })
    }
    this.#add({ op: 'wait', ms: agreementMs * slowness }, { op: 'inspect' })
  }

  /** Most batches nearly fill a datagram. */
  #command(feature: 'keys' | 'maps' | 'events', slowness: number): Command {
    const count = this.#oneOf(1, 1, 1, 2, 5)
    const bytes = happens(this.#random, 0.7) ? this.#between(1_100, 1_400) : 2 ** (4 + 12 * this.#random.unit())
    const writing = { shape: 'bytes', size: Math.round(bytes / count), count, heedsDrain: false } as const
    if (feature !== 'events') return { op: 'set', space: feature, key: `lasting ${this.#writes++}.`, ...writing }
    return { op: 'say', ...writing, durationMS: 2 * agreementMs * slowness, newcomers: true, buffer: false }
  }

  // ---- drawing

  #running(): StartStep[] {
    return runningAfter([...this.#before.steps, ...this.#steps])
  }

  #any(): StartStep {
    return this.#oneOf(...this.#running())
  }

  #add(...steps: Step[]): void {
    this.#steps.push(...steps)
  }

  #between(least: number, most: number): number {
    return least + this.#random.below(most - least + 1)
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
