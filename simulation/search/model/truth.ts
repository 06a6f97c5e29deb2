import type { Fact, FactOf, View } from '../facts.js'
import { hiccupMs } from '../operator.js'
import { paces, type World } from '../plan.js'
import { idsPerProcess } from '../values.js'
import { Holders } from './holders.js'
import { Process } from './process.js'
import { Reach } from './reach.js'
import type { Rule } from './rules.js'

export type { Process }

/** How long a faulty network can hold a message back: a stream breaks before, and clogs are shorter. */
const heldBackMs = 30_000
/** How long a message can wait on a narrow link: no round with such links lasts longer. */
const queuedMs = 600_000

/** One part of the model. */
export interface Part {
  /** Called with each fact of a process, before {@link Truth} takes it. */
  take(fact: Fact, process: Process): void
  settled(views: ReadonlyMap<Process, View>): void
}

/**
 * What really happened in a run: which processes ran, and which faults there were. A **round** lasts from one settled
 * state to the next. It is **calm** until its first fault. After that, `reach` and `holders` show what still must hold.
 */
export class Truth {
  readonly world: World
  /** Whether times are exact; see `Stage.isExact`. */
  readonly isExact: boolean
  readonly slowness: number
  readonly processes: Process[] = []
  readonly reach: Reach
  readonly holders = new Holders(this)
  now = 0
  /** When the operator last called `addPeer`. */
  addedSeedAt = -Infinity
  settledAt = -Infinity
  isCalm = false
  /** Whether it is calm, and no process has started or ended in this round. */
  isSteady = false
  /** Whether at some time in this round no insider ran. Believed keys are not handed over, so they may be lost. */
  wasDeserted = false
  areClocksWrong = false
  /** When a peer was first cut off or away in this round. */
  #separatedAt = Infinity
  readonly #delays: { until: number; readonly ms: number }[] = []

  constructor(world: World, isExact: boolean) {
    this.world = world
    this.isExact = isExact
    this.slowness = paces[world.pace].slowness
    this.reach = new Reach(this.slowness)
  }

  get findsSilentSeeds(): boolean {
    return this.world.udp && this.slowness === 1
  }

  /** Whether a peer may have been taken for dead for so long that others no longer pass on its log. */
  mayBeForgotten(process: Process): boolean {
    const forgetMs = Math.min(...this.world.profiles.map(({ forgetAfterMS }) => forgetAfterMS))
    const isBounded = this.world.profiles.some(({ maxPeers }) => maxPeers < this.processes.length)
    const isSafe = process.isRunning && this.reach.isFaultless(this.settledAt)
    return !this.isCalm && !isSafe && (isBounded || this.now - this.settledAt >= forgetMs / 2)
  }

  /** The longest time for which a peer may have been cut off in this round. */
  get separatedMs(): number {
    return Math.max(0, this.now - this.#separatedAt)
  }

  /** Whether a process runs a release that is known to break a rule. */
  isExcused(rule: Rule, { isReleased }: Process): boolean {
    return isReleased && this.world.excusedInReleases?.includes(rule) === true
  }

  running(): Process[] {
    return this.processes.filter(({ isRunning }) => isRunning)
  }

  /** The process that has this name, or had it last. */
  named(name: string): Process | undefined {
    return this.processes.findLast((process) => process.name === name)
  }

  /** For how long stalls and the network can have held back messages since a time, all together. */
  delaySince(at: number): number {
    const usualMs = this.isExact ? 20 * this.world.latencyMs[1] : 5_000
    return this.#delays.reduce((sum, { until, ms }) => sum + (until >= at ? ms : 0), usualMs)
  }

  /** Whether a process has been running since before this round. */
  isSettled(process: Process): boolean {
    return process.startedAt < this.settledAt
  }

  take(fact: Fact): void {
    const process = this.processes[fact.by - 1] as Process
    if (process !== undefined) this.holders.take(fact, process)
    switch (fact.is) {
      case 'launched':
        return void this.processes.push(new Process(fact))
      case 'started':
        return this.#started(process, fact)
      case 'joined':
        process.joinedAt = fact.at
        process.hasEverJoined = true
        return
      case 'peer:new':
        return void process.metAt.set(fact.peer, fact.at)
      case 'seeded':
        return void (this.addedSeedAt = fact.at)
      case 'peer:rejected': {
        const [, by, limit] = /^(\S+) leaves out entries .* its (\w+) is/.exec(fact.reason) ?? []
        if (limit !== undefined) process.omissions[by === process.name ? 'own' : 'others'].add(limit)
        if (fact.reason.endsWith('the peer that passed them on')) process.omissions.own.add('source')
        return
      }
      case 'stopping':
        process.lastLive = fact.view.live
        return this.#ended(process, 'stop')
      case 'stopped':
        return void (process.goneAt = process.lastStopAt = fact.at)
      case 'killed':
        process.goneAt = fact.at
        return this.#ended(process, fact.silently ? 'vanish' : 'kill')
      case 'stalled':
        this.#delays.push({ until: fact.at + fact.ms, ms: fact.ms })
        if (fact.ms <= hiccupMs) return
        this.reach.stalled(process, fact.at + fact.ms)
        return this.#disturbed()
      case 'disturbed':
        if (fact.how !== 'lookups') this.#delays.push({ until: Infinity, ms: heldBackMs })
        this.reach.disturbed(fact)
        return this.#disturbed()
      case 'throttled':
        this.#delays.push({ until: Infinity, ms: queuedMs })
        return this.reach.throttled(fact)
      case 'healed':
        return this.reach.healed(fact.from)
      case 'unconfirmed':
        process.isConfirmed = false
        return this.#disturbed()
      case 'skewed':
        this.areClocksWrong = true
        return
      case 'settled':
        return this.#settled()
      default:
    }
  }

  #started(process: Process, { seeds, looksUp, wasSilent }: FactOf<'started'>): void {
    if (process.end !== undefined) this.#separatedAt = Math.min(this.#separatedAt, process.endedAt)
    process.seeds = this.running().filter(({ name }) => seeds.includes(name))
    process.startedAt = this.now
    process.addresses = seeds.filter((address) => address !== process.name)
    process.looksUp = looksUp
    process.startedWithoutLookups = this.reach.lookupsFailUntil === Infinity
    process.wasSilent = wasSilent
    process.isConfirmed = true
    process.metAt.clear()
    process.joinedAt = process.endedAt = process.goneAt = Infinity
    process.end = undefined
    this.isSteady = false
    // the first release sends a newcomer no list of what it must wait for
    if (process.seeds.length === 0 || this.running().some(({ isFirstRelease }) => isFirstRelease)) this.#disturbed()
  }

  #ended(process: Process, end: Process['end']): void {
    const hadJoined = process.joinedAt !== Infinity
    process.end = end
    process.endedAt = this.now
    process.endings++
    this.isSteady = false
    const running = this.running()
    const joining = running.filter(({ joinedAt }) => joinedAt === Infinity)
    if (joining.some(({ seeds }) => end !== 'stop' || seeds.includes(process))) this.#disturbed()
    if (!running.some((each) => this.holders.isInsider(each) && this.#canHold(each))) {
      this.wasDeserted = true
      this.#disturbed()
    }
    if (end === 'stop') process.hasHandedOver = this.isCalm && hadJoined
    else this.#doubtHandovers()
  }

  #canHold({ features }: Process): boolean {
    return features.length === this.world.features.length
  }

  #disturbed(): void {
    this.isCalm = this.isSteady = false
    this.#separatedAt = Math.min(this.#separatedAt, this.now)
    this.#doubtHandovers()
  }

  #doubtHandovers(): void {
    for (const process of this.processes) process.hasHandedOver = false
  }

  #settled(): void {
    const running = this.running()
    this.reach.settled()
    this.holders.settled()
    for (const delay of this.#delays) delay.until = Math.min(delay.until, this.now)
    this.#doubtHandovers()
    this.settledAt = this.now
    this.isCalm = this.isSteady = running.length > 0
    this.wasDeserted = !running.some((each) => this.#canHold(each))
    this.#separatedAt = Infinity
  }
}

/** The process that made the value with this number. */
export function writerOf(truth: Truth, id: number): Process | undefined {
  return truth.processes[Math.floor(id / idsPerProcess) - 1]
}

/** The entry of a map, which is made if it is missing. */
export function entryOf<K, V>(map: Map<K, V>, key: K, make: () => NoInfer<V>): V {
  let value = map.get(key)
  if (value === undefined) map.set(key, (value = make()))
  return value
}
