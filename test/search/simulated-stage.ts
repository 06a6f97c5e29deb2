import { seededRandom, type Random } from '../../lib/common/pure/random.js'
import { localNetwork } from '../../simulation/world/conditions.js'
import { Machine } from '../../simulation/world/machine.js'
import { Network } from '../../simulation/world/network.js'
import { present, type Release } from '../../simulation/release.js'
import { VirtualTime } from '../../simulation/world/time.js'
import { createTLSOptions } from './certificates.js'
import { DialCountingTransport } from './dial-counting-transport.js'
import type { Fact } from './facts.js'
import type { NetworkStep, World } from './plan.js'
import { SearchProgram, type OperatorCommand, type ProcessSetup } from './program.js'
import type { Stage } from './stage.js'

const seedHostname = 'peers.test'
/** How long a rejected handshake takes. */
const rejectDelayMs = 20
/** If this many events occur at one instant, the simulation is stuck in a loop. */
const maxEventsPerInstant = 2_000_000

/** Runs peers on simulated machines, with virtual time and a virtual network. */
export class SimulatedStage implements Stage {
  readonly hasExactTiming = true
  readonly hasOtherRelease: boolean
  readonly #world: World
  readonly #otherRelease: Release
  readonly #record: (fact: Fact) => void
  readonly #time = new VirtualTime()
  readonly #random: Random
  readonly #network: Network
  readonly #machines: Machine[] = []
  readonly #programs = new Map<number, SearchProgram>()
  /** Whether any simulated code has run since pending promise callbacks were last flushed. */
  #hasRunSinceFlush = false
  /** The machines that the seed hostname resolves to, unless lookups are failing. */
  #dnsRecords: readonly number[] = []
  #areLookupsFailing = false
  #hasDNSOutage = false
  /** Whether the two sides of the partition reject each other's connections. */
  #isRejecting = false

  constructor(world: World, otherRelease: Release | undefined, record: (fact: Fact) => void) {
    this.#world = world
    this.hasOtherRelease = otherRelease !== undefined
    this.#otherRelease = otherRelease ?? present
    this.#record = record
    this.#random = seededRandom(world.seed)
    const noopListener = { sent: () => {}, delivered: () => {} }
    this.#network = new Network(this.#time, this.#random.fork('network'), noopListener, { latencyMs: world.latencyMs })
  }

  now(): number {
    return this.#time.nowMs
  }

  async wait(ms: number, isDone = (): boolean => false): Promise<void> {
    const time = this.#time
    const untilUs = time.nowUs + Math.round(ms * 1_000)
    await nextImmediate()
    for (let atUs = time.nowUs, events = 0; !isDone() && time.step(untilUs); atUs = time.nowUs) {
      events = time.nowUs === atUs ? events + 1 : 0
      if (events > maxEventsPerInstant) throw new Error(`${events} events ran while no time passed`)
      if (!this.#hasRunSinceFlush) continue
      this.#hasRunSinceFlush = false
      await nextImmediate()
    }
  }

  addressOf(machine: number): string {
    return this.#getOrCreateMachine(machine).name
  }

  setDNSRecords(machines: readonly number[]): readonly string[] {
    this.#dnsRecords = machines.map((index) => this.#getOrCreateMachine(index).index)
    this.#network.setName(seedHostname, this.#areLookupsFailing ? [] : this.#dnsRecords)
    return [`${seedHostname}:${this.#getOrCreateMachine(0).port}`]
  }

  launch(index: number, setup: ProcessSetup, otherRelease: boolean): undefined {
    const machine = this.#getOrCreateMachine(index)
    const clock = machine.boot()
    const { epoch, host: address, port } = machine
    const transport = new DialCountingTransport(machine, this.#network)
    transport.now = () => this.now()
    transport.onNewPeak = (to, count, ms) =>
      this.#record({ at: this.now(), by: setup.number, is: 'dialled', address: to, count, ms })
    transport.hasDNSOutage = () => this.#hasDNSOutage
    transport.tryReject = (to, reject) => {
      const other = this.#isRejecting ? this.#network.machine(to) : undefined
      if (other?.socket === undefined || other.group === machine.group) return false
      clock.after(rejectDelayMs, () => {
        if (transport.isClosed) return
        this.#record({ at: this.now(), by: setup.number, is: 'turned away' })
        reject()
      })
      return true
    }
    const security = this.#world.signed === true && { tls: createTLSOptions(address) }
    // The `tls` option requires a transport with a `renew` method. A no-op is enough, because virtual connections
    // already know which peer they lead to.
    if (security) Object.assign(transport, { renew: () => {} })
    this.#programs.set(
      index,
      new SearchProgram(setup, {
        release: otherRelease ? this.#otherRelease : present,
        port,
        options: { address, clock, transport, random: this.#random.fork(`process ${setup.number}`), ...security },
        wall: () => clock.wall(),
        after: (ms, run) => void clock.after(ms, run),
        block: (ms) => {
          if (machine.epoch === epoch) machine.pause(ms)
        },
        report: (data) => {
          // A killed process's promises still settle, so ignore their reports.
          if (machine.epoch === epoch) this.#record({ at: this.now(), by: setup.number, ...data })
        },
      }),
    )
  }

  send(machine: number, order: OperatorCommand): void {
    this.#programs.get(machine)?.execute(order)
  }

  kill(machine: number, silently: boolean): void {
    this.#programs.delete(machine)
    this.#getOrCreateMachine(machine).crash(silently)
  }

  stall(machine: number, ms: number): void {
    this.#getOrCreateMachine(machine).pause(ms)
  }

  applyNetworkStep(step: NetworkStep): void {
    const network = this.#network
    const indexOf = (machine: number): number => this.#getOrCreateMachine(machine).index
    switch (step.op) {
      case 'lookups':
        this.#areLookupsFailing = true
        this.#hasDNSOutage = step.isOutage === true
        return void this.setDNSRecords(this.#dnsRecords)
      case 'partition':
      case 'reject':
        this.#isRejecting = step.op === 'reject'
        return network.partition(step.machines.map(indexOf))
      case 'link':
        return network.link(indexOf(step.from), indexOf(step.to), step.changes)
      case 'clog':
        return network.clog(indexOf(step.from), indexOf(step.to), step.ms)
      case 'weather':
        return network.set(step.changes)
      case 'deafen':
        for (const other of this.#getOtherMachineIndices(step.machine)) network.cut(other, step.machine)
        return
      case 'narrow':
        return network.set({ mtu: step.mtu })
      case 'throttle':
        for (const machine of step.machines) network.throttle(indexOf(machine), step.bandwidth)
        return
      case 'heal':
        this.#areLookupsFailing = this.#hasDNSOutage = this.#isRejecting = false
        this.setDNSRecords(this.#dnsRecords)
        network.set({ ...localNetwork, latencyMs: this.#world.latencyMs })
        return network.heal()
      case 'skew':
        this.#getOrCreateMachine(step.machine).clockSkewMs += step.ms
    }
  }

  async close(): Promise<void> {
    for (const machine of this.#programs.keys()) this.kill(machine, true)
    await nextImmediate()
  }

  #getOtherMachineIndices(index: number): number[] {
    const machine = this.#getOrCreateMachine(index)
    return this.#machines.filter((other) => other !== machine).map((other) => other.index)
  }

  #getOrCreateMachine(index: number): Machine {
    while (this.#machines.length <= index) {
      const machine = new Machine(this.#time, this.#machines.length)
      machine.beforeRun = () => (this.#hasRunSinceFlush = true)
      this.#network.attach(machine)
      this.#machines.push(machine)
    }
    return this.#machines[index] as Machine
  }
}

/** Lets promises settle. */
function nextImmediate(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve))
}
