import { randomChance, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import { CommandGenerator } from './commands.js'
import { timingPresets, type Command, type StartStep, type Step, type World } from './plan.js'

const dayMs = 86_400_000
/** Once a run has started this many additional processes, no more actions are added. */
const maxRestarts = 12

/**
 * The size of a run. `huge` uses the real thresholds and millions of entries. `long` simulates every heartbeat for 60
 * days. `real` is limited to what real processes can do in a minute or two.
 */
export type RunSize = 'usual' | 'huge' | 'long' | 'real'

interface GeneratorOptions {
  readonly world: World
  readonly size: RunSize
  readonly peers: number
  readonly releases: number
}

/** Generates the steps of a plan, as rounds of operator actions, network faults and application commands. */
export class StepGenerator {
  readonly #options: GeneratorOptions
  readonly #random: Random
  readonly #commands: CommandGenerator
  readonly #steps: Step[] = []
  /** The machines that should have a running process, oldest first. */
  #up: number[] = []
  #machines = 0
  #starts = 0
  #latest = 0
  /**
   * How processes find each other: through a hostname, the first three addresses, only the first address, or any one
   * process.
   */
  readonly #seeding: 'name' | 'list' | 'first' | 'one'
  readonly #exitKinds: readonly Extract<Step, { op: 'end' }>['how'][]
  readonly #listeningShare: number
  /** The possible delays between two commands. */
  readonly #gapsMs: readonly number[]
  /** How much more virtual time the run can afford, given that simulating heartbeats costs CPU time. */
  #timeBudgetMs: number

  constructor(options: GeneratorOptions, random: Random) {
    this.#options = options
    this.#random = random
    this.#commands = new CommandGenerator(options.world, options.peers, random.fork('commands'))
    this.#seeding = this.#oneOf('name', 'list', 'first', 'one')
    this.#exitKinds = this.#pickSome(['stop', 'stop', 'drain', 'kill', 'vanish'])
    this.#listeningShare = this.#oneOf(1, 1, 0.5, 0)
    this.#gapsMs = this.#oneOf([0, 0, 1], [30, 1_500], [0, 0, 0, 1, 30, 1_500])
    const peerSeconds = options.size === 'real' ? 60 : this.#oneOf(200, 200, 800, 4_000)
    this.#timeBudgetMs = ((peerSeconds * 1_000) / options.peers) * timingPresets[options.world.pace].slowness
  }

  generate(): Step[] {
    const { size, peers } = this.#options
    this.#startAll()
    if (size === 'huge') return this.#writeMillions()
    if (size === 'usual' && randomChance(this.#random, 0.2)) this.#sleep()
    const actions = randomChance(this.#random, 0.1) ? [] : this.#pickSome(this.#availableActions())
    const rounds = 1 + this.#random.below(peers > 5 || size === 'real' ? 3 : 7)
    const oldAge = size === 'long' ? this.#random.below(rounds) : -1
    let agesAt: number | undefined
    for (let round = 0; round < rounds; round++) {
      this.#addCommands(this.#oneOf(0, 2, 8))
      // Only simulate the 60 days while no seed is missing. With any timing preset, each peer retries a missing seed
      // every second, which would be five million attempts.
      if (round <= oldAge && (round === 0 || this.#haveAllSeeds())) agesAt = this.#steps.length
      for (let left = this.#oneOf(0, 1, 1, 2, 5); left > 0 && this.#starts < peers + maxRestarts; left--) {
        pick(this.#random, actions)?.()
        this.#addCommands(this.#oneOf(0, 1, 4))
      }
      if (randomChance(this.#random, 0.1)) this.#wait(this.#takeFromBudget(this.#pastRetentionMs()))
      this.#add({ op: 'settle' })
    }
    if (agesAt !== undefined) this.#steps.splice(agesAt, 0, { op: 'wait', ms: 60 * dayMs }, { op: 'settle' })
    return this.#steps
  }

  /** Whether every running process's seeds are also running. */
  #haveAllSeeds(): boolean {
    const starts = this.#steps.filter((step) => step.op === 'start')
    return this.#up.every((machine) => {
      const seeds = starts.findLast((step) => step.machine === machine)?.seeds ?? []
      return seeds === 'name' || seeds.every((seed) => this.#up.includes(seed))
    })
  }

  #availableActions(): (() => void)[] {
    const anywhere = [
      () => this.#deploy(),
      () => this.#replace(this.#pickMachine(), this.#oneOf(0, 1, 3_000), randomChance(this.#random, 0.7)),
      () => this.#grow(),
      () => this.#endSome(this.#oneOf(1, 1, 3, this.#up.length - 1)),
      () => this.#stopAfterBurst(),
      () =>
        this.#add({
          op: 'cycle',
          machine: this.#pickMachine(),
          ms: this.#takeFromBudget(this.#oneOf(0, 50, 5_000, this.#pastRetentionMs())),
        }),
      () => this.#restartAll(),
      () => this.#restartSeeds(),
      () => this.#runScriptAlone(),
      () => this.#fillLimits(),
      () => this.#add({ op: 'stall', machine: this.#pickMachine(), ms: this.#oneOf(10, 50, 100, 1_000, 6_000) }),
    ]
    if (this.#options.size === 'real') return anywhere
    return [
      ...anywhere,
      () => this.#isolateProcess(),
      () => this.#isolateProcess(),
      () => this.#add({ op: 'wait', ms: this.#takeFromBudget(this.#pastRetentionMs()) }),
      () => this.#sleep(),
      () =>
        this.#add({
          op: 'skew',
          machine: this.#pickMachine(),
          ms: this.#oneOf(1, -1) * this.#oneOf(5_000, 30 * dayMs),
        }),
      () => this.#startWithFailingJoin(),
      () => this.#breakNetwork(),
      () => this.#breakNetwork(),
    ]
  }

  // ---- Operator actions

  #startAll(): void {
    const machines = Array.from({ length: this.#options.peers }, (_, machine) => machine)
    this.#machines = Math.max(this.#machines, machines.length)
    const gapMs = this.#oneOf(0, 0, 1, 300)
    for (const machine of shuffle(this.#random, machines)) {
      this.#start(machine)
      this.#wait(gapMs)
    }
    if (randomChance(this.#random, 0.8)) this.#add({ op: 'settle' })
  }

  #restartAll(): void {
    for (const machine of this.#up) this.#end(machine)
    this.#startAll()
  }

  /**
   * Restarts one or more of the first machines together. Sometimes, other machines are restarted as soon as those have
   * joined.
   */
  #restartSeeds(): void {
    const count = this.#seeding === 'list' ? this.#oneOf(1, 3, 3) : this.#oneOf(1, 1, 2)
    const seeds = this.#up.filter((machine) => machine < count)
    const others = this.#up.filter((machine) => machine >= count)
    if (randomChance(this.#random, 0.7)) this.#add({ op: 'settle' })
    for (const machine of seeds) this.#end(machine)
    this.#wait(this.#oneOf(0, 300, 2_500, 8_000))
    for (const machine of seeds) {
      this.#start(machine)
      this.#wait(this.#oneOf(0, 1, 700))
    }
    if (randomChance(this.#random, 0.7)) this.#add({ op: 'ready' })
    else this.#wait(5)
    if (randomChance(this.#random, 0.6)) for (const machine of others.slice(0, 4)) this.#replace(machine, 0, true)
  }

  /** Runs a process that writes and stops while the rest of the cluster is down. */
  #runScriptAlone(): void {
    const [machine, seed] = [this.#machines++, this.#up[0]]
    for (const each of this.#up) this.#end(each)
    this.#wait(1)
    this.#start(machine, seed)
    this.#wait(this.#oneOf(0, 100, 6_000))
    this.#addCommands(2)
    this.#end(machine, 'stop')
    this.#startAll()
  }

  /** Starts a process while its DNS lookups fail, or while the other peers reject it. */
  #startWithFailingJoin(): void {
    const machine = this.#machines++
    const failsToLookUp = this.#seeding === 'name' && randomChance(this.#random, 0.7)
    this.#add(failsToLookUp ? { op: 'lookups' } : { op: 'reject', machines: [machine] })
    this.#start(machine)
    this.#wait(this.#oneOf(100, 3_000, 7_000, 7_000))
    this.#add({ op: 'heal' })
  }

  /** Performs a rolling deploy of up to eight processes, in any order and at any speed. */
  #deploy(): void {
    const machines = randomChance(this.#random, 0.5) ? [...this.#up] : shuffle(this.#random, [...this.#up])
    const inPlace = randomChance(this.#random, 0.5)
    const [downMs, gapMs] = [this.#oneOf(0, 0, 200, 3_000), this.#oneOf(0, 0, 500, 5_000, this.#pastRetentionMs() / 5)]
    for (const machine of machines.slice(0, 8)) {
      this.#replace(machine, downMs, inPlace)
      this.#addCommands(this.#oneOf(0, 0, 1))
      this.#wait(this.#takeFromBudget(gapMs))
    }
  }

  #replace(machine: number, downMs: number, inPlace: boolean): void {
    if (inPlace) {
      this.#end(machine)
      this.#wait(downMs)
    }
    this.#start(inPlace ? machine : this.#machines++)
    if (randomChance(this.#random, 0.85)) this.#add({ op: 'ready' })
    if (!inPlace) this.#end(machine)
  }

  /**
   * Adds processes. If each has a single seed, it joins through the previous one, which may itself still be joining.
   */
  #grow(): void {
    for (let left = this.#oneOf(1, 2, 3); left > 0 && this.#up.length < this.#options.peers + 3; left--) {
      this.#start(this.#machines++, this.#up.at(-1))
    }
  }

  #endSome(count: number): void {
    const how = this.#oneOf(...this.#exitKinds)
    for (const machine of shuffle(this.#random, this.#up.slice(0, -1)).slice(0, count)) this.#end(machine, how)
  }

  #stopAfterBurst(): void {
    const machine = this.#pickMachine()
    if (randomChance(this.#random, 0.5)) this.#add({ op: 'settle' })
    this.#run(machine, this.#commands.burst())
    this.#wait(this.#oneOf(0, 0, 2))
    this.#end(machine, 'stop')
    this.#wait(this.#oneOf(0, 3_000))
    this.#start(randomChance(this.#random, 0.3) ? machine : this.#machines++)
  }

  /**
   * Stalls or partitions one process, often for longer than a retention period, while the rest of the cluster keeps
   * changing.
   */
  #isolateProcess(): void {
    const machine = pick(this.#random, this.#up) ?? 0
    const ms = this.#takeFromBudget(this.#oneOf(4_000, this.#pastRetentionMs(), 3 * this.#pastRetentionMs()))
    const isCutOff = randomChance(this.#random, 0.5)
    this.#add(isCutOff ? { op: 'partition', machines: [machine] } : { op: 'stall', machine, ms })
    for (const share of [0.8, 0.1]) {
      this.#addCommands(this.#oneOf(2, 8))
      const other = this.#pickMachine()
      if (other !== machine && randomChance(this.#random, 0.5)) this.#replace(other, 0, false)
      this.#wait(ms * share)
    }
    if (isCutOff && randomChance(this.#random, 0.2)) this.#add({ op: 'suspend', ms: this.#oneOf(1.1, 8) * dayMs })
    this.#wait(ms * 0.1)
    if (isCutOff) this.#add({ op: 'heal' })
  }

  #start(machine: number, through = pick(this.#random, this.#up)): void {
    const { world, releases } = this.#options
    const one = through === undefined ? [] : [through]
    const seeds = {
      name: 'name',
      one,
      first: machine === 0 ? [] : [0],
      list: [0, 1, 2, ...(machine > 2 ? one : [])],
    } as const
    const step: StartStep = {
      op: 'start',
      machine,
      seeds: seeds[this.#seeding],
      profile: this.#random.below(world.profiles.length),
      listens: randomChance(this.#random, this.#listeningShare),
    }
    // This number is always generated, so that a seed produces the same steps with and without earlier releases.
    const release = this.#random.below(2 * Math.max(1, releases))
    this.#starts++
    this.#add(release < releases ? { ...step, release } : step)
    this.#up = [...this.#up.filter((other) => other !== machine), machine]
    this.#setDefault(machine)
  }

  #end(machine: number, how = this.#oneOf(...this.#exitKinds)): void {
    this.#add({ op: 'end', machine, how })
    this.#up = this.#up.filter((other) => other !== machine)
  }

  #sleep(): void {
    this.#add({ op: 'suspend', ms: this.#random.below(60 * dayMs) }, { op: 'settle' })
  }

  // ---- Network faults

  #breakNetwork(): void {
    const [from, to] = [this.#pickMachine(), this.#pickMachine()]
    const weather = { loss: this.#oneOf(0.01, 0.1, 0.4), duplication: 0.05, reordering: this.#oneOf(0, 0.3) }
    const blocked = this.#oneOf({ datagrams: false }, { streams: false }, { datagrams: false, streams: false })
    this.#add(
      this.#oneOf<Step>(
        { op: 'partition', machines: this.#up.filter(() => randomChance(this.#random, 0.5)) },
        { op: 'link', from, to, changes: blocked },
        { op: 'clog', from, to, ms: this.#oneOf(100, 3_000, 15_000) },
        { op: 'weather', changes: weather },
        { op: 'weather', changes: { latencyMs: [1, this.#oneOf(50, 800)] } },
      ),
    )
    this.#addCommands(this.#oneOf(0, 4))
    this.#wait(this.#oneOf(0, 500, 4_000, 15_000))
    if (randomChance(this.#random, 0.5)) this.#add({ op: 'heal' })
  }

  // ---- Application commands

  #addCommands(count: number): void {
    for (let i = 0; i < count; i++) {
      this.#run(this.#pickMachine(), this.#commands.next())
      this.#wait(this.#oneOf(...this.#gapsMs))
      this.#setDefault(this.#up[i % this.#up.length] ?? 0)
    }
  }

  #setDefault(machine: number): void {
    const command = this.#commands.default()
    if (command !== undefined) this.#run(machine, command)
  }

  #fillLimits(): void {
    for (const machine of this.#up.slice(0, this.#oneOf(1, 3))) {
      for (const command of this.#commands.fill()) this.#run(machine, command)
    }
  }

  /** Writes millions of entries, and then starts a peer that has to fetch them. */
  #writeMillions(): Step[] {
    const writing = { shape: 'number', size: 0, heedsDrain: true } as const
    const [first = 0, second = 0] = this.#up
    const count = (min: number, max: number): number => min + this.#random.below(max - min)
    const own: Command = { op: 'set', space: 'keys', key: 'a', count: count(350_000, 500_000), ...writing }
    const said = { durationMS: 20_000, newcomers: true, buffer: false }
    for (let round = 0; round < 2; round++) {
      this.#run(first, own)
      this.#run(second, { op: 'set', space: 'maps', key: 'a', count: count(100_000, 350_000), ...writing })
      this.#run(second, { op: 'say', count: count(350_000, 500_000), ...said, ...writing })
      this.#add({ op: 'wait', ms: 30_000 })
    }
    this.#run(first, { op: 'delete', space: 'keys', key: 'a', count: count(1, own.count) })
    this.#add({ op: 'settle' })
    this.#start(this.#machines++)
    return this.#steps
  }

  #run(machine: number, command: Command): void {
    this.#add({ op: 'run', machine, command })
  }

  // ---- Helpers

  /** Returns a duration that is slightly longer than one of the retention periods. */
  #pastRetentionMs(): number {
    const { profiles, deletionMS } = this.#options.world
    return 1.1 * this.#oneOf(this.#oneOf(...profiles).forgetAfterMS, Math.min(deletionMS, 600_000), 60_000)
  }

  #takeFromBudget(ms: number): number {
    const granted = Math.min(ms, Math.max(5_000, this.#timeBudgetMs))
    this.#timeBudgetMs -= granted
    return Math.round(granted)
  }

  #wait(ms: number): void {
    if (ms > 0) this.#add({ op: 'wait', ms: Math.round(ms) })
  }

  #add(...steps: Step[]): void {
    this.#steps.push(...steps)
  }

  /**
   * Picks a running machine, favoring the last one picked, because faults find more bugs on a machine that was just
   * active.
   */
  #pickMachine(): number {
    const isSame = this.#up.includes(this.#latest) && randomChance(this.#random, 0.5)
    return (this.#latest = isSame ? this.#latest : (pick(this.#random, this.#up) ?? 0))
  }

  /** Returns one or more of the items, at random. */
  #pickSome<T>(items: T[]): T[] {
    return shuffle(this.#random, items).slice(0, 1 + this.#random.below(this.#oneOf(3, items.length)))
  }

  #oneOf<T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
