import type { Fact, FactData } from './facts.js'
import {
  convergenceTimeoutMs,
  defaultLimits,
  timingPresets,
  type NetworkStep,
  type StartStep,
  type Step,
  type World,
} from './plan.js'
import type { OperatorCommand } from './program.js'
import type { Stage } from './stage.js'

/** A stall up to this long isn't treated as a fault, because every busy process has event loop iterations this slow. */
export const maxHarmlessStallMs = 100
/**
 * The timing of a `settle` step, as `[delay before the first poll, time that the cluster must stay unchanged]`. `brief`
 * is used if there were only small writes and no faults.
 */
const settleTimesMs = { brief: [2_000, 1_000], long: [convergenceTimeoutMs, 5_000] } as const
/** If the cluster is still changing after this many polls, its state is read anyway. */
const maxSettlePolls = 100
/** Time limit for `joined()`, `stop()`, or a response from a process. */
const waitTimeoutMs = 120_000
/** The interval between polls in the `catchUp` and `keepUp` steps. */
const pollIntervalMs = 1_000
/** Maximum number of peers that send test calls to each other after the cluster has settled. */
const maxProbePeers = 5

interface ManagedProcess {
  readonly number: number
  readonly machine: number
  readonly seeds: StartStep['seeds']
  /** A process is `unjoined` while it continues after a rejection of `joined()`. */
  phase: 'joining' | 'unjoined' | 'joined' | 'stopping' | 'stopped'
  stalledUntil: number
  /** Whether the process has yet to respond to the last command from `#sendToAllAndWait`. */
  isAwaitingResponse: boolean
}

/** Executes a plan by starting, stopping and disrupting processes, and reports each action to the model as a fact. */
export class SearchOperator {
  readonly #stage: Stage
  readonly #world: World
  readonly #record: (fact: Fact) => void
  readonly #isCatchingUp: () => boolean
  readonly #slowness: number
  /** The current process on each machine. */
  readonly #processes = new Map<number, ManagedProcess>()
  readonly #byNumber: ManagedProcess[] = []
  /** The machines that are down, and so don't respond at all. */
  readonly #downMachines = new Set<number>()
  /** Whether anything other than small writes has happened since the last `settle` step. */
  #needsLongSettle = true
  #cloggedUntil = 0
  #checksum = 0

  constructor(stage: Stage, world: World, record: (fact: Fact) => void, isCatchingUp: () => boolean) {
    this.#stage = stage
    this.#world = world
    this.#record = record
    this.#isCatchingUp = isCatchingUp
    this.#slowness = timingPresets[world.pace].slowness
  }

  /**
   * Updates a process's lifecycle phase, stalls and pending response from a reported action or observation (a fact).
   */
  onFact(fact: Fact): void {
    const process = this.#byNumber[fact.by - 1]
    if (process === undefined) return
    if (fact.is === 'joined' || fact.is === 'stopping' || fact.is === 'stopped') process.phase = fact.is
    if (fact.is === 'unjoined' && process.phase === 'joining') process.phase = fact.is
    if (fact.is === 'stopping' || fact.is === 'held') this.#needsLongSettle = true
    // A process is stalled either by a `stall` step or by a handler that blocks.
    if (fact.is === 'stalled') process.stalledUntil = Math.max(process.stalledUntil, fact.at + fact.ms)
    if (fact.is === 'stalled' && fact.ms > maxHarmlessStallMs) this.#needsLongSettle = true
    if (fact.is === 'summed') this.#checksum += fact.sum
    if (fact.is === 'summed' || fact.is === 'viewed' || fact.is === 'polled' || fact.is === 'stopping')
      process.isAwaitingResponse = false
  }

  /**
   * Performs a step. Instantaneous steps return no promise, so that a program can run several in one event loop
   * iteration.
   */
  perform(step: Step): Promise<void> | undefined | void {
    const stage = this.#stage
    switch (step.op) {
      case 'start':
        return this.#startProcess(step)
      case 'end':
        return this.#endProcess(step.machine, step.how)
      case 'cycle':
        return this.#stopAndRestart(step.machine, step.ms)
      case 'run':
        if ('count' in step.command && step.command.count > 20) this.#needsLongSettle = true
        return this.#send(step.machine, step.command)
      case 'wait':
        return stage.wait(step.ms)
      case 'ready':
        return stage.wait(waitTimeoutMs * this.#slowness, () =>
          this.#getRunningProcesses().every(({ phase }) => phase !== 'joining'),
        )
      case 'settle':
        return this.#settle()
      case 'inspect':
        for (const { machine } of this.#getRunningProcesses()) this.#send(machine, step)
        return undefined
      case 'catchUp':
        return this.#sendToAllAndWait('disarm').then(() => this.#poll({ is: 'compared' }))
      case 'keepUp':
        return this.#poll({ is: 'sampled', limitMs: step.limitMs })
      case 'visit':
        return this.#runShortLivedPeers(step)
      case 'stall':
        return this.#stall(step.machine, step.ms)
      case 'suspend':
        for (const machine of this.#processes.keys()) this.#stall(machine, step.ms)
        return stage.wait(step.ms)
      default:
        return this.#applyNetworkStep(step)
    }
  }

  /**
   * Ends a run. A peer can still be joining after a `settle` step, so this waits for as long as the model may allow it,
   * and then settles again.
   */
  async finishJoins(): Promise<void> {
    const haveJoined = (): boolean => this.#getRunningProcesses().every(({ phase }) => phase === 'joined')
    if (haveJoined()) return
    const forgetMs = Math.max(...this.#world.profiles.map(({ forgetAfterMS }) => forgetAfterMS))
    await this.#stage.wait(forgetMs + waitTimeoutMs * this.#slowness, haveJoined)
    for (const { number, phase } of this.#getRunningProcesses())
      if (phase !== 'joined') this.#report(0, { is: 'broke', how: 'hang', message: `process ${number} never joined` })
    this.#needsLongSettle = true
    await this.#settle()
  }

  #applyNetworkStep(step: NetworkStep): void {
    const stage = this.#stage
    if (step.op === 'clog') this.#cloggedUntil = Math.max(this.#cloggedUntil, stage.now() + step.ms)
    if (step.op === 'heal') this.#report(0, { is: 'healed', from: Math.max(stage.now(), this.#cloggedUntil) })
    else if (step.op === 'skew') this.#report(0, { is: 'skewed' })
    else if (step.op === 'narrow') this.#report(0, { is: 'narrowed', mtu: step.mtu })
    else {
      const names = getAffectedMachines(step).map((each) => stage.addressOf(each))
      if (step.op === 'throttle') this.#report(0, { is: 'throttled', names, bandwidth: step.bandwidth })
      else if (step.op === 'lookups' && step.isOutage) this.#report(0, { is: 'disturbed', how: 'dnsOutage', names })
      else this.#report(0, { is: 'disturbed', how: step.op, names })
      this.#needsLongSettle = true
    }
    stage.applyNetworkStep(step)
  }

  #startProcess({
    machine,
    seeds,
    profile,
    listens,
    otherRelease = false,
    counterHandoff = false,
    joinTimeoutMs,
  }: StartStep): Promise<void> | undefined | void {
    const stage = this.#stage
    const previous = this.#processes.get(machine)
    if (previous !== undefined && previous.phase !== 'stopped') return
    if (previous !== undefined) stage.kill(machine, false)
    const process: ManagedProcess = {
      number: this.#byNumber.length + 1,
      machine,
      seeds,
      phase: 'joining',
      stalledUntil: 0,
      isAwaitingResponse: false,
    }
    this.#byNumber.push(process)
    this.#processes.set(machine, process)
    const world = this.#world
    const limits = world.profiles[profile % world.profiles.length] ?? defaultLimits
    const named = this.#updateDNS()
    const addresses = seeds === 'name' ? named : seeds.map((seed) => stage.addressOf(seed))
    const isOtherRelease = otherRelease && stage.hasOtherRelease
    this.#report(process.number, { is: 'launched', name: stage.addressOf(machine), limits, listens, isOtherRelease })
    // In 2.0.0, `joined()` takes no options, and resolves after 5 s without progress.
    const options = { counterHandoff, joinTimeoutMs: isOtherRelease ? undefined : joinTimeoutMs }
    const setup = { number: process.number, world, limits, listens, ...options, seeds: addresses }
    const launching = stage.launch(machine, setup, isOtherRelease)
    return launching === undefined ? this.#startPeer(process) : launching.then(() => this.#startPeer(process))
  }

  #startPeer(process: ManagedProcess): void {
    process.phase = 'joining'
    this.#needsLongSettle = true
    this.#updateDNS()
    const seeds = this.#getSeedMachines(process).map((seed) => this.#stage.addressOf(seed))
    const looksUp = process.seeds === 'name' && this.#stage.hasExactTiming
    this.#report(process.number, {
      is: 'started',
      seeds,
      looksUp,
      wasSilent: this.#downMachines.delete(process.machine),
    })
    this.#stage.send(process.machine, { op: 'start' })
  }

  #endProcess(machine: number, how: Extract<Step, { op: 'end' }>['how']): Promise<void> | undefined {
    const process = this.#processes.get(machine)
    if (process === undefined) return undefined
    this.#needsLongSettle = true
    if (how === 'stop' || how === 'drain') return this.#stop(process, how).then(() => this.#remove(process, false))
    if (process.phase !== 'stopped') this.#report(process.number, { is: 'killed', silently: how === 'vanish' })
    else if (how === 'vanish') this.#report(process.number, { is: 'silenced' })
    this.#remove(process, how === 'vanish')
    return undefined
  }

  async #stop(process: ManagedProcess, op: 'stop' | 'drain'): Promise<void> {
    const stage = this.#stage
    if (process.stalledUntil > stage.now()) await stage.wait(process.stalledUntil - stage.now() + 1)
    stage.send(process.machine, { op })
    await this.#waitFor(`stop() of process ${process.number}`, () => process.phase === 'stopped')
  }

  #remove({ machine }: ManagedProcess, silently: boolean): void {
    this.#processes.delete(machine)
    if (silently) this.#downMachines.add(machine)
    this.#stage.kill(machine, silently)
    this.#updateDNS()
  }

  async #stopAndRestart(machine: number, ms: number): Promise<void> {
    const process = this.#processes.get(machine)
    if (process === undefined || !isRunning(process)) return
    await this.#stop(process, 'stop')
    await this.#stage.wait(ms)
    this.#startPeer(process)
  }

  async #runShortLivedPeers({ first, count, seed }: Extract<Step, { op: 'visit' }>): Promise<void> {
    for (let machine = first; machine < first + count; machine++) {
      await this.#startProcess({ op: 'start', machine, seeds: [seed], profile: 0, listens: false })
      await this.perform({ op: 'ready' })
      await this.#endProcess(machine, 'stop')
    }
  }

  #stall(machine: number, ms: number): void {
    const process = this.#processes.get(machine)
    if (process === undefined) return
    this.#report(process.number, { is: 'stalled', ms })
    this.#stage.stall(machine, ms)
  }

  #send(machine: number, order: OperatorCommand): void {
    const process = this.#processes.get(machine)
    if (process !== undefined && process.stalledUntil <= this.#stage.now()) this.#stage.send(machine, order)
  }

  async #settle(): Promise<void> {
    const stage = this.#stage
    this.#applyNetworkStep({ op: 'heal' })
    const faultsEnd = Math.max(this.#cloggedUntil, ...[...this.#processes.values()].map((each) => each.stalledUntil))
    await stage.wait(Math.max(0, faultsEnd - stage.now()) + 1)
    await this.#sendToAllAndWait('disarm')
    const processes = [...this.#processes.values()]
    await this.#waitFor('stop() in a handler', () => processes.every(({ phase }) => phase !== 'stopping'))
    for (const process of processes) if (process.phase === 'stopped') this.#remove(process, false)
    this.#reconnectGroups()
    for (let round = 0, before = NaN; round < maxSettlePolls; round++, before = this.#checksum) {
      const [firstMs, laterMs] = this.#needsLongSettle ? settleTimesMs.long : settleTimesMs.brief
      await stage.wait((round === 0 ? firstMs : laterMs) * this.#slowness)
      await this.#sendToAllAndWait('sum')
      if (this.#checksum === before) break
    }
    await this.#sendToAllAndWait('view')
    this.#needsLongSettle = false
    this.#report(0, { is: 'settled' })
    await this.#sendProbeCalls()
  }

  /** Polls the processes, and reports `fact` after each poll, until the model has reached a verdict. */
  async #poll(fact: FactData): Promise<void> {
    for (;;) {
      await this.#sendToAllAndWait('poll')
      this.#report(0, fact)
      if (!this.#isCatchingUp()) return
      await this.#stage.wait(pollIntervalMs)
    }
  }

  /** Sends a command to all running processes, and waits until they have all responded. */
  async #sendToAllAndWait(op: 'disarm' | 'poll' | 'sum' | 'view'): Promise<void> {
    const asked = this.#getRunningProcesses()
    this.#checksum = 0
    for (const process of asked) {
      process.isAwaitingResponse = true
      this.#stage.send(process.machine, { op })
    }
    await this.#waitFor(`an answer to "${op}"`, () => asked.every(({ isAwaitingResponse }) => !isAwaitingResponse))
  }

  /**
   * Calls `addPeer` to reconnect any group of processes whose seeds are all gone, as a human operator would have to.
   * This is repeated at every `settle` step, because `addPeer` has no effect if the other peer is already considered
   * alive.
   */
  #reconnectGroups(): void {
    const running = this.#getRunningProcesses()
    const leadsTo = (from: ManagedProcess, to: ManagedProcess): boolean =>
      this.#getSeedMachines(from).includes(to.machine)
    const reached = new Set<ManagedProcess>()
    for (const process of running) {
      if (reached.has(process)) continue
      const [first] = reached
      if (first !== undefined) {
        this.#report(process.number, { is: 'seeded' })
        this.#stage.send(process.machine, { op: 'addPeer', address: this.#stage.addressOf(first.machine) })
      }
      const group = new Set([process])
      for (const member of group) {
        reached.add(member)
        for (const other of running) if (leadsTo(member, other) || leadsTo(other, member)) group.add(other)
      }
    }
  }

  async #sendProbeCalls(): Promise<void> {
    if (!this.#world.features.includes('calls')) return
    const callers = this.#getRunningProcesses().slice(-maxProbePeers)
    const targets = callers.map(({ machine }) => this.#stage.addressOf(machine))
    const timeout = this.#stage.hasExactTiming ? 1_000 : 3_000
    for (const { machine } of callers) this.#stage.send(machine, { op: 'probe', targets, timeout })
    if (callers.length > 0) await this.#stage.wait(timeout + 1)
  }

  async #waitFor(what: string, isDone: () => boolean): Promise<void> {
    await this.#stage.wait(waitTimeoutMs * this.#slowness, isDone)
    if (!isDone()) this.#report(0, { is: 'broke', how: 'hang', message: `waited in vain for ${what}` })
  }

  #updateDNS(): readonly string[] {
    return this.#stage.setDNSRecords(this.#getRunningProcesses().map(({ machine }) => machine))
  }

  #getSeedMachines({ seeds }: ManagedProcess): readonly number[] {
    return seeds === 'name' ? this.#getRunningProcesses().map(({ machine }) => machine) : seeds
  }

  #getRunningProcesses(): ManagedProcess[] {
    return [...this.#processes.values()].filter(isRunning)
  }

  #report(by: number, data: FactData): void {
    this.#record({ at: this.#stage.now(), by, ...data })
  }
}

function getAffectedMachines(step: NetworkStep): readonly number[] {
  if ('machines' in step) return step.machines
  if ('machine' in step) return [step.machine]
  return 'from' in step ? [step.from, step.to] : []
}

function isRunning({ phase }: ManagedProcess): boolean {
  return phase !== 'stopping' && phase !== 'stopped'
}
