import { randomChance, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import { CommandGenerator } from './commands.js'
import { timingPresets, type Command, type StartStep, type Step, type World } from './plan.js'

const dayMs = 86_400_000
/**
 * Maximum number of process starts in a run, not counting the initial processes. Once this is reached, no more deploys,
 * faults or other cluster actions are generated.
 */
const maxAdditionalStarts = 12

/**
 * The size of a run:
 *
 * - `huge` uses the library's default thresholds, and writes millions of entries.
 * - `long` simulates every heartbeat for 60 days.
 * - `real` is limited to what real processes can do in a minute or two.
 */
export type RunSize = 'usual' | 'huge' | 'long' | 'real'

interface GeneratorOptions {
  readonly world: World
  readonly size: RunSize
  readonly peers: number
  readonly isMixed: boolean
}

/** Generates the steps of a plan, as rounds of operator actions, network faults and application commands. */
export class StepGenerator {
  readonly #options: GeneratorOptions
  readonly #random: Random
  readonly #commands: CommandGenerator
  readonly #steps: Step[] = []
  /** The machines that should have a running process, oldest first. */
  #runningMachines: number[] = []
  #machineCount = 0
  #startCount = 0
  #lastPickedMachine = 0
  /**
   * Which seed peers a process gets: a shared hostname, the first three machines (plus one running process, for later
   * machines), only the first machine, or any one running process.
   */
  readonly #seedStrategy: 'name' | 'list' | 'first' | 'one'
  readonly #exitKinds: readonly Extract<Step, { op: 'end' }>['how'][]
  readonly #listenerProbability: number
  /** The possible delays between two commands. */
  readonly #commandDelaysMs: readonly number[]
  /** How much more virtual time the run can afford, given that simulating heartbeats costs CPU time. */
  #timeBudgetMs: number

  constructor(options: GeneratorOptions, random: Random) {
    this.#options = options
    this.#random = random
    this.#commands = new CommandGenerator(options.world, options.peers, random.fork('commands'))
    this.#seedStrategy = this.#oneOf('name', 'list', 'first', 'one')
    this.#exitKinds = this.#pickSome(['stop', 'stop', 'drain', 'kill', 'vanish'])
    this.#listenerProbability = this.#oneOf(1, 1, 0.5, 0)
    this.#commandDelaysMs = this.#oneOf([0, 0, 1], [30, 1_500], [0, 0, 0, 1, 30, 1_500])
    const peerSeconds = options.size === 'real' ? 60 : this.#oneOf(200, 200, 800, 4_000)
    this.#timeBudgetMs = ((peerSeconds * 1_000) / options.peers) * timingPresets[options.world.pace].slowness
  }

  generate(): Step[] {
    const { size, peers } = this.#options
    this.#startAll()
    if (size === 'huge') return this.#writeMillionsOfEntries()
    if (size === 'usual' && randomChance(this.#random, 0.2)) this.#suspendCluster()
    const actions = randomChance(this.#random, 0.1) ? [] : this.#pickSome(this.#availableActions())
    const rounds = 1 + this.#random.below(peers > 5 || size === 'real' ? 3 : 7)
    const oldAge = size === 'long' ? this.#random.below(rounds) : -1
    let agesAt: number | undefined
    for (let round = 0; round < rounds; round++) {
      this.#addCommands(this.#oneOf(0, 2, 8))
      // A `long` run includes a 60-day wait. Insert it only at a point where all seeds are running, because each peer
      // retries a missing seed every second with any timing preset, which would add five million attempts.
      if (round <= oldAge && (round === 0 || this.#areAllSeedsRunning())) agesAt = this.#steps.length
      for (let left = this.#oneOf(0, 1, 1, 2, 5); left > 0 && this.#startCount < peers + maxAdditionalStarts; left--) {
        pick(this.#random, actions)?.()
        this.#addCommands(this.#oneOf(0, 1, 4))
      }
      if (randomChance(this.#random, 0.1)) this.#addWait(this.#takeFromBudget(this.#pickTimePastRetention()))
      this.#addSteps({ op: 'settle' })
    }
    if (agesAt !== undefined) this.#steps.splice(agesAt, 0, { op: 'wait', ms: 60 * dayMs }, { op: 'settle' })
    return this.#steps
  }

  /** Whether every running process's seeds are also running. */
  #areAllSeedsRunning(): boolean {
    const starts = this.#steps.filter((step) => step.op === 'start')
    return this.#runningMachines.every((machine) => {
      const seeds = starts.findLast((step) => step.machine === machine)?.seeds ?? []
      return seeds === 'name' || seeds.every((seed) => this.#runningMachines.includes(seed))
    })
  }

  #availableActions(): (() => void)[] {
    const anywhere = [
      () => this.#addRollingDeploy(),
      () => this.#replaceProcess(this.#pickMachine(), this.#oneOf(0, 1, 3_000), randomChance(this.#random, 0.7)),
      () => this.#addProcesses(),
      () => this.#endRandomProcesses(this.#oneOf(1, 1, 3, this.#runningMachines.length - 1)),
      () => this.#stopAfterBurst(),
      () =>
        this.#addSteps({
          op: 'cycle',
          machine: this.#pickMachine(),
          ms: this.#takeFromBudget(this.#oneOf(0, 50, 5_000, this.#pickTimePastRetention())),
        }),
      () => this.#restartAll(),
      () => this.#restartSeeds(),
      () => this.#runProcessWhileClusterDown(),
      () => this.#fillStateLimit(),
      () => this.#addSteps({ op: 'stall', machine: this.#pickMachine(), ms: this.#oneOf(10, 50, 100, 1_000, 6_000) }),
    ]
    if (this.#options.size === 'real') return anywhere
    return [
      ...anywhere,
      () => this.#isolateProcess(),
      () => this.#isolateProcess(),
      () => this.#addSteps({ op: 'wait', ms: this.#takeFromBudget(this.#pickTimePastRetention()) }),
      () => this.#suspendCluster(),
      () =>
        this.#addSteps({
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
    this.#machineCount = Math.max(this.#machineCount, machines.length)
    const gapMs = this.#oneOf(0, 0, 1, 300)
    for (const machine of shuffle(this.#random, machines)) {
      this.#startProcess(machine)
      this.#addWait(gapMs)
    }
    if (randomChance(this.#random, 0.8)) this.#addSteps({ op: 'settle' })
  }

  #restartAll(): void {
    for (const machine of this.#runningMachines) this.#endProcess(machine)
    this.#startAll()
  }

  /**
   * Restarts one or more of the lowest-numbered machines, which are the usual seeds, at the same time. Sometimes other
   * machines are restarted as soon as those have joined.
   */
  #restartSeeds(): void {
    const count = this.#seedStrategy === 'list' ? this.#oneOf(1, 3, 3) : this.#oneOf(1, 1, 2)
    const seeds = this.#runningMachines.filter((machine) => machine < count)
    const others = this.#runningMachines.filter((machine) => machine >= count)
    if (randomChance(this.#random, 0.7)) this.#addSteps({ op: 'settle' })
    for (const machine of seeds) this.#endProcess(machine)
    this.#addWait(this.#oneOf(0, 300, 2_500, 8_000))
    for (const machine of seeds) {
      this.#startProcess(machine)
      this.#addWait(this.#oneOf(0, 1, 700))
    }
    if (randomChance(this.#random, 0.7)) this.#addSteps({ op: 'ready' })
    else this.#addWait(5)
    if (randomChance(this.#random, 0.6))
      for (const machine of others.slice(0, 4)) this.#replaceProcess(machine, 0, true)
  }

  /** Runs a process that writes and stops while the rest of the cluster is down. */
  #runProcessWhileClusterDown(): void {
    const [machine, seed] = [this.#machineCount++, this.#runningMachines[0]]
    for (const each of this.#runningMachines) this.#endProcess(each)
    this.#addWait(1)
    this.#startProcess(machine, seed)
    this.#addWait(this.#oneOf(0, 100, 6_000))
    this.#addCommands(2)
    this.#endProcess(machine, 'stop')
    this.#startAll()
  }

  /** Starts a process while its DNS lookups fail, or while the other peers reject it. */
  #startWithFailingJoin(): void {
    const machine = this.#machineCount++
    const failsToLookUp = this.#seedStrategy === 'name' && randomChance(this.#random, 0.7)
    this.#addSteps(failsToLookUp ? { op: 'lookups' } : { op: 'reject', machines: [machine] })
    this.#startProcess(machine)
    this.#addWait(this.#oneOf(100, 3_000, 7_000, 7_000))
    this.#addSteps({ op: 'heal' })
  }

  /** Performs a rolling deploy of up to eight processes, in any order and at any speed. */
  #addRollingDeploy(): void {
    const machines = randomChance(this.#random, 0.5)
      ? [...this.#runningMachines]
      : shuffle(this.#random, [...this.#runningMachines])
    const inPlace = randomChance(this.#random, 0.5)
    const [downMs, gapMs] = [
      this.#oneOf(0, 0, 200, 3_000),
      this.#oneOf(0, 0, 500, 5_000, this.#pickTimePastRetention() / 5),
    ]
    for (const machine of machines.slice(0, 8)) {
      this.#replaceProcess(machine, downMs, inPlace)
      this.#addCommands(this.#oneOf(0, 0, 1))
      this.#addWait(this.#takeFromBudget(gapMs))
    }
  }

  #replaceProcess(machine: number, downMs: number, inPlace: boolean): void {
    if (inPlace) {
      this.#endProcess(machine)
      this.#addWait(downMs)
    }
    this.#startProcess(inPlace ? machine : this.#machineCount++)
    if (randomChance(this.#random, 0.85)) this.#addSteps({ op: 'ready' })
    if (!inPlace) this.#endProcess(machine)
  }

  /**
   * Adds up to three processes. If processes have a single seed peer, each joins through the previous one, which might
   * itself still be joining.
   */
  #addProcesses(): void {
    for (let left = this.#oneOf(1, 2, 3); left > 0 && this.#runningMachines.length < this.#options.peers + 3; left--) {
      this.#startProcess(this.#machineCount++, this.#runningMachines.at(-1))
    }
  }

  #endRandomProcesses(count: number): void {
    const how = this.#oneOf(...this.#exitKinds)
    for (const machine of shuffle(this.#random, this.#runningMachines.slice(0, -1)).slice(0, count))
      this.#endProcess(machine, how)
  }

  #stopAfterBurst(): void {
    const machine = this.#pickMachine()
    if (randomChance(this.#random, 0.5)) this.#addSteps({ op: 'settle' })
    this.#addCommand(machine, this.#commands.burst())
    this.#addWait(this.#oneOf(0, 0, 2))
    this.#endProcess(machine, 'stop')
    this.#addWait(this.#oneOf(0, 3_000))
    this.#startProcess(randomChance(this.#random, 0.3) ? machine : this.#machineCount++)
  }

  /**
   * Stalls or partitions one process while the rest of the cluster keeps changing. This often lasts longer than a
   * retention period, such as `forgetAfterMS`.
   */
  #isolateProcess(): void {
    const machine = pick(this.#random, this.#runningMachines) ?? 0
    const ms = this.#takeFromBudget(
      this.#oneOf(4_000, this.#pickTimePastRetention(), 3 * this.#pickTimePastRetention()),
    )
    const isCutOff = randomChance(this.#random, 0.5)
    this.#addSteps(isCutOff ? { op: 'partition', machines: [machine] } : { op: 'stall', machine, ms })
    for (const share of [0.8, 0.1]) {
      this.#addCommands(this.#oneOf(2, 8))
      const other = this.#pickMachine()
      if (other !== machine && randomChance(this.#random, 0.5)) this.#replaceProcess(other, 0, false)
      this.#addWait(ms * share)
    }
    if (isCutOff && randomChance(this.#random, 0.2)) this.#addSteps({ op: 'suspend', ms: this.#oneOf(1.1, 8) * dayMs })
    this.#addWait(ms * 0.1)
    if (isCutOff) this.#addSteps({ op: 'heal' })
  }

  #startProcess(machine: number, through = pick(this.#random, this.#runningMachines)): void {
    const { world, isMixed } = this.#options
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
      seeds: seeds[this.#seedStrategy],
      profile: this.#random.below(world.profiles.length),
      listens: randomChance(this.#random, this.#listenerProbability),
    }
    // Always draw this random number, so that a random seed produces the same steps in a mixed cluster.
    const otherRelease = this.#random.below(2) === 0 && isMixed
    this.#startCount++
    this.#addSteps(otherRelease ? { ...step, otherRelease } : step)
    this.#runningMachines = [...this.#runningMachines.filter((other) => other !== machine), machine]
    this.#maybeAddSetDefault(machine)
  }

  #endProcess(machine: number, how = this.#oneOf(...this.#exitKinds)): void {
    this.#addSteps({ op: 'end', machine, how })
    this.#runningMachines = this.#runningMachines.filter((other) => other !== machine)
  }

  #suspendCluster(): void {
    this.#addSteps({ op: 'suspend', ms: this.#random.below(60 * dayMs) }, { op: 'settle' })
  }

  // ---- Network faults

  #breakNetwork(): void {
    const [from, to] = [this.#pickMachine(), this.#pickMachine()]
    const weather = { loss: this.#oneOf(0.01, 0.1, 0.4), duplication: 0.05, reordering: this.#oneOf(0, 0.3) }
    const blocked = this.#oneOf({ datagrams: false }, { streams: false }, { datagrams: false, streams: false })
    this.#addSteps(
      this.#oneOf<Step>(
        { op: 'partition', machines: this.#runningMachines.filter(() => randomChance(this.#random, 0.5)) },
        { op: 'link', from, to, changes: blocked },
        { op: 'clog', from, to, ms: this.#oneOf(100, 3_000, 15_000) },
        { op: 'weather', changes: weather },
        { op: 'weather', changes: { latencyMs: [1, this.#oneOf(50, 800)] } },
      ),
    )
    this.#addCommands(this.#oneOf(0, 4))
    this.#addWait(this.#oneOf(0, 500, 4_000, 15_000))
    if (randomChance(this.#random, 0.5)) this.#addSteps({ op: 'heal' })
  }

  // ---- Application commands

  #addCommands(count: number): void {
    for (let i = 0; i < count; i++) {
      this.#addCommand(this.#pickMachine(), this.#commands.next())
      this.#addWait(this.#oneOf(...this.#commandDelaysMs))
      this.#maybeAddSetDefault(this.#runningMachines[i % this.#runningMachines.length] ?? 0)
    }
  }

  #maybeAddSetDefault(machine: number): void {
    const command = this.#commands.default()
    if (command !== undefined) this.#addCommand(machine, command)
  }

  #fillStateLimit(): void {
    for (const machine of this.#runningMachines.slice(0, this.#oneOf(1, 3))) {
      for (const command of this.#commands.fill()) this.#addCommand(machine, command)
    }
  }

  /** Writes millions of entries, and then starts a peer that has to fetch them. */
  #writeMillionsOfEntries(): Step[] {
    const writing = { shape: 'number', size: 0, heedsDrain: true } as const
    const [first = 0, second = 0] = this.#runningMachines
    const count = (min: number, max: number): number => min + this.#random.below(max - min)
    const own: Command = { op: 'set', space: 'keys', key: 'a', count: count(350_000, 500_000), ...writing }
    const said = { durationMS: 20_000, newcomers: true, buffer: false }
    for (let round = 0; round < 2; round++) {
      this.#addCommand(first, own)
      this.#addCommand(second, { op: 'set', space: 'maps', key: 'a', count: count(100_000, 350_000), ...writing })
      this.#addCommand(second, { op: 'say', count: count(350_000, 500_000), ...said, ...writing })
      this.#addSteps({ op: 'wait', ms: 30_000 })
    }
    this.#addCommand(first, { op: 'delete', space: 'keys', key: 'a', count: count(1, own.count) })
    this.#addSteps({ op: 'settle' })
    this.#startProcess(this.#machineCount++)
    return this.#steps
  }

  #addCommand(machine: number, command: Command): void {
    this.#addSteps({ op: 'run', machine, command })
  }

  // ---- Helpers

  /**
   * Returns a duration that is slightly longer than one of the retention periods: `forgetAfterMS`, `deletionMS` (capped
   * at ten minutes) or one minute.
   */
  #pickTimePastRetention(): number {
    const { profiles, deletionMS } = this.#options.world
    return 1.1 * this.#oneOf(this.#oneOf(...profiles).forgetAfterMS, Math.min(deletionMS, 600_000), 60_000)
  }

  #takeFromBudget(ms: number): number {
    const granted = Math.min(ms, Math.max(5_000, this.#timeBudgetMs))
    this.#timeBudgetMs -= granted
    return Math.round(granted)
  }

  #addWait(ms: number): void {
    if (ms > 0) this.#addSteps({ op: 'wait', ms: Math.round(ms) })
  }

  #addSteps(...steps: Step[]): void {
    this.#steps.push(...steps)
  }

  /**
   * Picks a running machine, favoring the last one picked, because faults find more bugs on a machine that was just
   * active.
   */
  #pickMachine(): number {
    const isSame = this.#runningMachines.includes(this.#lastPickedMachine) && randomChance(this.#random, 0.5)
    return (this.#lastPickedMachine = isSame
      ? this.#lastPickedMachine
      : (pick(this.#random, this.#runningMachines) ?? 0))
  }

  /** Returns one or more of the items, at random. */
  #pickSome<T>(items: T[]): T[] {
    return shuffle(this.#random, items).slice(0, 1 + this.#random.below(this.#oneOf(3, items.length)))
  }

  #oneOf<T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
