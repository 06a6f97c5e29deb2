import type { Fact, FactOf, View } from '../facts.js'
import { hiccupMs } from '../operator.js'
import { paces, type defaultLimits, type Feature, type Limits, type World } from '../plan.js'
import { idsPerProcess } from '../values.js'

/** How long a faulty network can hold a message back: a stream breaks before, and clogs are shorter. */
const heldBackMs = 30_000

/** What the library can add to a key, and to a value. */
const keyHeadBytes = 16
const valueHeadBytes = 310

/** What is true of a process. */
export class Process {
  readonly number: number
  readonly name: string
  readonly limits: Limits
  readonly listens: boolean
  readonly features: readonly Feature[]
  readonly isFirstRelease: boolean
  readonly isReleased: boolean
  /** Times of its current incarnation. */
  startedAt = Infinity
  joinedAt = Infinity
  endedAt = Infinity
  end: 'stop' | 'kill' | 'vanish' | undefined
  /** Whether it must hold all that the cluster held when it last settled. */
  isHolder = false
  /** Whether it has stopped in order while other peers could take its last writes, and nothing went wrong since. */
  hasHandedOver = false
  /** The running processes that its seeds led to. */
  seeds: readonly Process[] = []
  /** What it has reported about entries that it leaves out, and about its own that others leave out. */
  readonly omissions = { own: new Set<string>(), others: new Set<string>() }

  constructor({ by, name, limits, listens, features, isFirstRelease, isReleased }: FactOf<'launched'>) {
    this.number = by
    this.name = name
    this.limits = limits
    this.listens = listens
    this.features = features
    this.isFirstRelease = isFirstRelease
    this.isReleased = isReleased
  }

  get isRunning(): boolean {
    return this.startedAt !== Infinity && this.end === undefined
  }

  /** Whether it may leave out an entry of a writer with higher limits. `bytes` is the size before encoding. */
  mayLeaveOut(writer: Process, key: string, bytes: number): boolean {
    const isLower = (limit: keyof typeof defaultLimits): boolean => this.limits[limit] < writer.limits[limit]
    if (isLower('maxStateBytes') && this.omissions.own.has('maxStateBytes')) return true
    if (isLower('maxKeyBytes') && Buffer.byteLength(key) + keyHeadBytes > this.limits.maxKeyBytes) return true
    return isLower('maxValueBytes') && bytes + valueHeadBytes > this.limits.maxValueBytes
  }

  get label(): string {
    return `process ${this.number} (${this.name})`
  }
}

/** One part of the model. */
export interface Part {
  /** Called with each fact of a process, before {@link Truth} takes it. */
  take(fact: Fact, process: Process): void
  settled(views: ReadonlyMap<Process, View>): void
}

/**
 * What really happened in a run: which processes ran, and which faults there were. A **round** lasts from one settled
 * state to the next. Most promises about time hold only while it is **calm**: without a fault since the round began.
 */
export class Truth {
  readonly world: World
  /** Whether times are exact; see `Stage.isExact`. */
  readonly isExact: boolean
  readonly slowness: number
  readonly processes: Process[] = []
  now = 0
  settledAt = -Infinity
  isCalm = false
  /** Whether it is calm, and no process has started or ended in this round. */
  isSteady = false
  /** Whether at some time in this round no process had to hold the shared data. */
  wasEmptied = false
  areClocksWrong = false
  /** When a peer was first cut off or away in this round. */
  #separatedAt = Infinity
  readonly #delays: { until: number; readonly ms: number }[] = []

  constructor(world: World, isExact: boolean) {
    this.world = world
    this.isExact = isExact
    this.slowness = paces[world.pace].slowness
  }

  /** The longest time for which a peer may have been cut off in this round. */
  get separatedMs(): number {
    return Math.max(0, this.now - this.#separatedAt)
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
    switch (fact.is) {
      case 'launched':
        return void this.processes.push(new Process(fact))
      case 'started':
        return this.#started(process, fact.seeds)
      case 'joined':
        process.joinedAt = fact.at
        process.isHolder ||= this.isCalm && this.#canHold(process)
        return
      case 'peer:rejected': {
        const [, by, limit] = /^(\S+) leaves out entries .* its (\w+) is/.exec(fact.reason) ?? []
        if (limit !== undefined) process.omissions[by === process.name ? 'own' : 'others'].add(limit)
        return
      }
      case 'stopping':
        return this.#ended(process, 'stop')
      case 'killed':
        return this.#ended(process, fact.silently ? 'vanish' : 'kill')
      case 'stalled':
        this.#delays.push({ until: fact.at + fact.ms, ms: fact.ms })
        return fact.ms > hiccupMs ? this.#disturbed() : undefined
      case 'disturbed':
        this.#delays.push({ until: Infinity, ms: heldBackMs })
        return this.#disturbed()
      case 'unconfirmed':
        return this.#disturbed()
      case 'skewed':
        this.areClocksWrong = true
        return
      case 'settled':
        return this.#settled()
      default:
    }
  }

  #started(process: Process, seeds: readonly string[]): void {
    if (process.end !== undefined) this.#separatedAt = Math.min(this.#separatedAt, process.endedAt)
    process.seeds = this.running().filter(({ name }) => seeds.includes(name))
    process.startedAt = this.now
    process.joinedAt = process.endedAt = Infinity
    process.end = undefined
    this.isSteady = false
    // the first release sends a newcomer no list of what it must wait for
    if (process.seeds.length === 0 || this.running().some(({ isFirstRelease }) => isFirstRelease)) this.#disturbed()
  }

  #ended(process: Process, end: Process['end']): void {
    const hadJoined = process.joinedAt !== Infinity
    process.end = end
    process.endedAt = this.now
    process.isHolder = false
    this.isSteady = false
    const running = this.running()
    const joining = running.filter(({ joinedAt }) => joinedAt === Infinity)
    if (joining.some(({ seeds }) => end !== 'stop' || seeds.includes(process))) this.#disturbed()
    if (!running.some(({ isHolder }) => isHolder)) {
      this.wasEmptied = true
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
    for (const process of running) process.isHolder = this.#canHold(process)
    for (const delay of this.#delays) delay.until = Math.min(delay.until, this.now)
    this.#doubtHandovers()
    this.settledAt = this.now
    this.isCalm = this.isSteady = running.length > 0
    this.wasEmptied = !running.some(({ isHolder }) => isHolder)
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
