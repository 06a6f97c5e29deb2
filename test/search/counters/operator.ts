import { setImmediate as turn } from 'node:timers/promises'
import { seededRandom, type Random } from '../../../lib/common/pure/random.js'
import { present, type Release } from '../../../simulation/release.js'
import { Machine } from '../../../simulation/world/machine.js'
import { Network } from '../../../simulation/world/network.js'
import { VirtualTime } from '../../../simulation/world/time.js'
import { VirtualTransport } from '../../../simulation/world/transport.js'
import { createTLSOptions } from '../certificates.js'
import type { FindingCollector } from '../findings.js'
import { CounterHistory } from './model.js'
import { dayMs, type Step, type World } from './plan.js'
import { CounterProgram } from './program.js'
import type { Rule } from './rules.js'

/** Time limit for peers that can reach each other to converge, or for one to stop. */
const settleMs = 25_000

interface PeerSlot {
  readonly machine: Machine
  readonly persists: boolean
  readonly counterHandoff: boolean
  program?: CounterProgram | undefined
}

/** Performs the steps of a plan in virtual time. */
export class CounterOperator {
  readonly time = new VirtualTime()
  readonly lines: string[] = []
  readonly #world: World
  readonly #findings: FindingCollector<Rule>
  readonly #beside: Release | undefined
  readonly #random: Random
  readonly #network: Network
  readonly #slots: readonly PeerSlot[]
  readonly #counters = new Map<string, CounterHistory>()
  /** The peers that have run since pending promise callbacks were last flushed. */
  readonly #recentlyRun = new Set<PeerSlot>()
  #processCount = 0
  /** How long the cluster has slept since it last settled. */
  #sleptMs = 0

  constructor(world: World, findings: FindingCollector<Rule>, beside: Release | undefined) {
    this.#world = world
    this.#findings = findings
    this.#beside = beside
    this.#random = seededRandom(world.seed)
    const conditions = { loss: world.loss, latencyMs: world.latencyMs }
    this.#network = new Network(this.time, this.#random.fork('network'), { sent() {}, delivered() {} }, conditions)
    this.#slots = world.peers.map((peer, index) => {
      const slot = { ...peer, machine: new Machine(this.time, index, world.seed) }
      slot.machine.beforeRun = () => void this.#recentlyRun.add(slot)
      this.#network.attach(slot.machine)
      return slot
    })
  }

  async perform(step: Step): Promise<void> {
    this.#log(JSON.stringify(step))
    switch (step.op) {
      case 'wait':
        return this.#wait(step.ms)
      case 'sleep':
        if (this.#sleptMs + step.ms > 29 * dayMs) await this.#settle()
        this.#sleptMs += step.ms
        return this.#sleep(step.ms)
      case 'forget':
        await this.#settle()
        for (const peer of step.peers) this.#performPeerStep({ op: 'kill', peer })
        return this.#sleep(step.ms)
      case 'partition':
        return this.#network.partition(step.peers)
      case 'heal':
        return this.#network.heal()
      case 'settle':
        return this.#settle()
      default:
        return this.#performPeerStep(step)
    }
  }

  async close(): Promise<void> {
    for (const slot of this.#slots) this.#kill(slot, true)
    await turn()
  }

  #performPeerStep(step: Extract<Step, { peer: number }>): void {
    const slot = this.#slots[step.peer] as PeerSlot
    const { machine, program, persists } = slot
    if (step.op === 'start') return this.#start(slot, step.otherRelease === true)
    if (step.op === 'skew') return void (machine.clockSkewMs = step.ms)
    if (step.op === 'stall') return machine.pause(step.ms)
    if (program?.state !== 'running' || machine.isPaused) return
    if ('counter' in step) return this.#write(program, step.op, step.counter)
    if (step.op === 'bulk') return program.writeBulk()
    if (step.op === 'flush') return void (persists && program.flush())
    // The first peer keeps the confirmed writes, either on its disk or by running throughout.
    if (step.peer === 0 && !persists) return
    if (step.op === 'stop') program.stop()
    else this.#kill(slot, step.op === 'powerOff')
  }

  #write(program: CounterProgram, op: 'add' | 'delete', counter: number): void {
    let name = `c${counter}`
    while (this.#counters.get(name)?.isFull === true) name += '+'
    if (!this.#counters.has(name))
      this.#counters.set(name, new CounterHistory(name, this.#findings.check, () => this.time.nowMs))
    program[op](name)
    program.checkReads()
  }

  #start(slot: PeerSlot, wantsOtherRelease: boolean): void {
    if (slot.program?.state === 'running') return
    this.#kill(slot, false)
    const { machine, persists, counterHandoff } = slot
    const release = (wantsOtherRelease && this.#beside) || present
    const label = `p${++this.#processCount}`
    const clock = machine.boot()
    const transport = new VirtualTransport(machine, this.#network)
    // Virtual connections already know which peer they lead to, so they have no certificates to renew.
    const security = this.#world.signed && { tls: createTLSOptions(machine.host) }
    if (security) Object.assign(transport, { renew: () => {} })
    const seeds = this.#slots.map((each) => each.machine.name)
    const options = { address: machine.host, clock, random: this.#random.fork(label), transport }
    const persistShared = persists && './data'
    this.#log(`${label} is the process of peer ${machine.index}`)
    slot.program = new CounterProgram({
      label,
      peer: new release.Telepathine(machine.port, seeds, { ...options, persistShared, counterHandoff, ...security }),
      counters: this.#counters,
      log: (text) => this.#log(text),
      onError: (message, isExpected) => this.#findings.check('errors', isExpected, this.time.nowMs, () => message),
    })
  }

  #kill(slot: PeerSlot, silently: boolean): void {
    if (slot.program === undefined) return
    slot.program.state = 'dead'
    slot.program = undefined
    slot.machine.crash(silently)
  }

  async #settle(): Promise<void> {
    this.#network.heal()
    for (const slot of this.#slots) this.#start(slot, false)
    const programs = this.#slots.map(({ program }) => program as CounterProgram)
    await this.#wait(settleMs)
    for (const program of programs) program.prepareConfirmation()()
    for (const [name, history] of this.#counters)
      history.checkSettled(new Map(programs.map((program) => [program.setup.label, program.read(name)])))
    this.#sleptMs = 0
  }

  async #sleep(ms: number): Promise<void> {
    for (const { machine } of this.#slots) machine.pause(ms)
    await this.#wait(ms)
    // Let the peers drop the tombstones that have expired.
    await this.#wait(12_000)
  }

  /** Advances the time, and checks each peer's reads whenever it has run. */
  async #wait(ms: number): Promise<void> {
    const untilUs = this.time.nowUs + Math.round(ms * 1_000)
    await turn()
    while (this.time.step(untilUs)) {
      if (this.#recentlyRun.size === 0) continue
      await turn()
      for (const { program } of this.#recentlyRun) program?.checkReads()
      this.#recentlyRun.clear()
    }
  }

  #log(text: string): void {
    this.lines.push(`${this.time.nowMs.toFixed(1).padStart(14)} ${text}`)
  }
}
