import { setImmediate as turn } from 'node:timers/promises'
import { seededRandom, type Random } from '../../../lib/common/pure/random.js'
import { Machine } from '../../../simulation/world/machine.js'
import { Network } from '../../../simulation/world/network.js'
import { VirtualTime } from '../../../simulation/world/time.js'
import type { FindingCollector } from '../findings.js'
import { WriterIdLedger } from '../id-ledger.js'
import { DiskHost } from './host.js'
import { MinimumState, PersistenceModel } from './model.js'
import type { Step, World } from './plan.js'
import { PersistenceProgram } from './program.js'
import type { Rule } from './rules.js'

/** Time limit for peers that can reach each other to converge. */
const convergenceTimeoutMs = 15_000
/** A call that is pending for this long is treated as hung. */
const callTimeoutMs = 60_000

/** One peer's machine and settings, which are reused by each process that runs that peer. */
interface PeerSlot {
  readonly machine: Machine
  readonly host: DiskHost
  readonly persists: boolean
  readonly counterHandoff: boolean
  program?: PersistenceProgram | undefined
}

/** Performs the steps of a plan in virtual time. */
export class PersistenceOperator {
  readonly time = new VirtualTime()
  readonly lines: string[] = []
  readonly #findings: FindingCollector<Rule>
  readonly #model: PersistenceModel
  readonly #writerIds: WriterIdLedger
  readonly #random: Random
  readonly #network: Network
  readonly #slots: readonly PeerSlot[]
  #processCount = 0
  /** Whether any simulated code has run since pending promise callbacks were last flushed. */
  #hasRunSinceFlush = false

  constructor(world: World, findings: FindingCollector<Rule>) {
    this.#findings = findings
    this.#model = new PersistenceModel(findings, world.peers.length === 1)
    this.#writerIds = new WriterIdLedger((rule, holds, message) =>
      findings.check(rule, holds, this.time.nowMs, message),
    )
    this.#random = seededRandom(world.seed)
    this.#network = new Network(this.time, this.#random.fork('network'), { sent: () => {}, delivered: () => {} })
    const hosts: DiskHost[] = []
    this.#slots = world.peers.map((peer, index) => {
      const host = (hosts[peer.host] ??= new DiskHost(this.#random.fork('disk')))
      const machine = new Machine(this.time, index)
      machine.sharedDisk = host.disk
      machine.beforeRun = () => (this.#hasRunSinceFlush = true)
      this.#network.attach(machine)
      return { machine, host, persists: peer.persists, counterHandoff: peer.counterHandoff === true }
    })
  }

  async perform(step: Step): Promise<void> {
    this.#log(JSON.stringify(step))
    const now = this.time.nowMs
    switch (step.op) {
      case 'wait':
        await this.#wait(step.ms)
        if (step.ms >= 1_000) for (const program of this.#readyPrograms()) program.inspect()
        return
      case 'downtime':
        for (const slot of this.#slots) if (!slot.program?.isCleanlyStopped) this.#kill(slot, false)
        this.#model.downtimes.push({ from: now, to: now + step.ms })
        return this.#wait(step.ms)
      case 'partition':
        return this.#network.partition(step.peers)
      case 'settle':
        return this.#settle()
      default:
        return this.#performPeerStep(this.#slots[step.peer] as PeerSlot, step)
    }
  }

  async #performPeerStep(slot: PeerSlot, step: Extract<Step, { peer: number }>): Promise<void> {
    const { machine, host } = slot
    const onHost = this.#slots.filter((other) => other.host === host)
    switch (step.op) {
      case 'spawn':
        slot.program ??= this.#spawn(slot)
        return
      case 'kill':
        return this.#kill(slot, false)
      case 'powerOff':
        for (const each of onHost) this.#kill(each, true)
        host.hasLostPower = true
        return host.disk.losePower()
      case 'await':
        return this.#awaitCalls(slot)
      case 'fillDisk':
      case 'freeDisk':
        return host.setFull(step.op === 'fillDisk', this.time.nowMs)
      case 'skew':
        for (const each of onHost) each.machine.clockSkewMs += step.ms
        return void this.#model.clockJumps.push({ at: this.time.nowMs, ms: step.ms })
      case 'stall':
        return machine.pause(step.ms)
      default:
        if (!machine.isPaused) slot.program?.execute(step)
    }
  }

  #spawn({ machine, host, persists, counterHandoff }: PeerSlot): PersistenceProgram {
    const label = `p${++this.#processCount}`
    return new PersistenceProgram({
      label,
      machine,
      host,
      persists,
      counterHandoff,
      ids: this.#writerIds,
      network: this.#network,
      seeds: this.#slots.map((slot) => slot.machine.name).filter((name) => name !== machine.name),
      random: this.#random.fork(label),
      model: this.#model,
      findings: this.#findings,
      log: (text) => this.#log(text),
    })
  }

  #kill(slot: PeerSlot, silently: boolean): void {
    for (const call of new Set(slot.program?.pending))
      this.#findings.tally.addAll('faults', { [`killed in ${call}`]: 1 })
    slot.program?.onKilled()
    slot.program = undefined
    slot.machine.crash(silently)
  }

  async #settle(): Promise<void> {
    this.#network.heal()
    for (const { host } of this.#slots) host.setFull(false, this.time.nowMs)
    for (const slot of this.#slots) await this.#awaitCalls(slot)
    const expected = new MinimumState()
    for (const program of this.#readyPrograms()) expected.merge(program.currentState())
    await this.#wait(convergenceTimeoutMs)
    for (const program of this.#readyPrograms()) program.inspect(expected)
  }

  async #awaitCalls({ program, machine }: PeerSlot): Promise<void> {
    if (program === undefined) return
    const { pending } = program
    await this.#wait(callTimeoutMs, () => pending.length === 0)
    const message = (): string => `peer ${machine.index} hangs in ${pending.join(', ')}`
    this.#findings.check('finishes', pending.length === 0, this.time.nowMs, message)
  }

  async #wait(ms: number, isDone = (): boolean => false): Promise<void> {
    const untilUs = this.time.nowUs + Math.round(ms * 1_000)
    await turn()
    while (!isDone() && this.time.step(untilUs)) {
      if (!this.#hasRunSinceFlush) continue
      this.#hasRunSinceFlush = false
      await turn()
    }
  }

  #readyPrograms(): PersistenceProgram[] {
    return this.#slots.flatMap(({ program }) => (program?.isReady ? program : []))
  }

  #log(text: string): void {
    this.lines.push(`${this.time.nowMs.toFixed(1).padStart(14)} ${text}`)
  }
}
