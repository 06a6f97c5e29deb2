import type { Telepathine } from '../../lib/telepathine.js'
import { Dispatcher, type CallOptions } from '../../lib/work/index.js'
import type { CallCounts, FaultResults } from '../report/fault-table.js'
import { Simulation, type SimulationOptions } from '../simulation.js'
import type { ConditionChanges } from '../world/conditions.js'
import { DeathCounter } from './death-counter.js'
import { rounded } from './statistics.js'
import type { ProgressLogger } from './scenario.js'

/** A fault on the links between the degraded ("sick") peer and the healthy peers. */
export interface GrayFault {
  readonly name: string
  /** `inbound` sets the network conditions for traffic to the degraded peer, and `outbound` for traffic from it. */
  readonly inbound?: ConditionChanges
  readonly outbound?: ConditionChanges
  /**
   * Whether the fault affects only one link: the one between the degraded peer and the first healthy peer, which makes
   * calls and writes values.
   */
  readonly hitsOneLink?: boolean
}

/**
 * The duration of a step. In each step, every caller makes one call without a routing key, and one with a new routing
 * key.
 */
const stepMs = 200
const maxCallers = 4
const timeoutMs = 5_000

/** How long calls run before the fault starts, so that the usual connections are already open. */
const warmUpMs = 3_000

/** Time limit for convergence, at the start and after the fault. */
const convergenceTimeoutMs = 60_000

/** The sizes of the written values. The range includes values that fit in a datagram but exceed a small MTU. */
const valueBytes = { least: 1_000, step: 20, count: 21 }

/**
 * Measures the effects of one network fault that affects a single ("sick") peer. All peers serve calls, some healthy
 * peers make calls, and the first healthy peer also writes values.
 */
export class GrayFailureRun {
  readonly sim: Simulation
  /** The fraction of healthy peers that consider the degraded peer alive, as `[ms, fraction]` points. */
  readonly curve: [number, number][] = []
  readonly #sickPeer: Telepathine
  readonly #healthyPeers: readonly Telepathine[]
  readonly #callers: readonly Dispatcher[]
  readonly #progress: ProgressLogger
  readonly #startMs: number
  #calls = { plain: createCallCounts(), keyed: createCallCounts() }
  #pendingCalls = 0
  #routingKeyCount = 0
  #writeCount = 0
  /** The time of the latest write, if the degraded peer hasn't received it yet. */
  #pendingWriteAtMs: number | undefined
  #slowestWriteMs = 0

  constructor(options: SimulationOptions, sick: number, progress: ProgressLogger) {
    this.sim = new Simulation(options)
    this.#sickPeer = this.sim.peers[sick] as Telepathine
    this.#healthyPeers = this.sim.peers.toSpliced(sick, 1)
    const dispatchers = this.sim.peers.map((peer) => new Dispatcher(peer))
    for (const work of dispatchers) work.serve('ping', () => true)
    this.#callers = dispatchers.toSpliced(sick, 1).slice(0, maxCallers)
    this.#progress = progress
    this.#startMs = this.sim.now()
  }

  get elapsedMs(): number {
    return rounded(this.sim.now() - this.#startMs)
  }

  /** Forms the cluster, runs it with the fault for `seconds`, and then removes the fault and waits for convergence. */
  async measure(fault: GrayFault, seconds: number): Promise<FaultResults> {
    await this.#waitForConvergence('forming the cluster')
    for (let ms = 0; ms < warmUpMs; ms += stepMs) {
      this.#makeCalls()
      await this.#step('warming up')
    }
    this.#calls = { plain: createCallCounts(), keyed: createCallCounts() }
    const deaths = new DeathCounter(this.sim, this.#sickPeer)
    this.#sickPeer.on('set', (_, key) => key === 'value' && this.#endWrite())
    this.#inject(fault)
    for (let ms = 0; ms < seconds * 1_000; ms += stepMs) {
      this.#makeCalls()
      if (this.#pendingWriteAtMs === undefined) this.#write()
      await this.#step(`${Math.floor(ms / 1_000)} of ${seconds} s`)
    }
    this.#endWrite()
    const during = { ...deaths.sickPeerStats(), writeMaxMs: rounded(this.#slowestWriteMs) }
    // Let the remaining calls settle before removing the fault. Otherwise, calls that the fault is blocking would be
    // counted as successful.
    for (let ms = 0; ms <= timeoutMs && this.#pendingCalls > 0; ms += stepMs)
      await this.#step('awaiting the last calls')
    this.sim.heal()
    const convergedMs = await this.#waitForConvergence('healing')
    return { fault: fault.name, ...during, ...deaths.healthyPeerStats(), ...this.#calls, convergedMs }
  }

  #inject({ inbound = {}, outbound = {}, hitsOneLink }: GrayFault): void {
    const { network, peers } = this.sim
    const sick = peers.indexOf(this.#sickPeer)
    for (const peer of hitsOneLink ? this.#healthyPeers.slice(0, 1) : this.#healthyPeers) {
      network.link(peers.indexOf(peer), sick, inbound)
      network.link(sick, peers.indexOf(peer), outbound)
    }
  }

  /** Returns how many milliseconds it takes all peers to agree, or null on timeout. */
  async #waitForConvergence(phase: string): Promise<number | null> {
    for (let ms = stepMs; ms <= convergenceTimeoutMs; ms += stepMs) {
      await this.#step(phase)
      if (this.sim.differences().length === 0) return ms
    }
    return null
  }

  async #step(phase: string): Promise<void> {
    await this.sim.run(stepMs)
    const listing = this.#healthyPeers.filter((peer) => peer.livePeers().includes(this.#sickPeer.name))
    this.curve.push([this.elapsedMs, listing.length / this.#healthyPeers.length])
    this.#progress(phase)
  }

  #makeCalls(): void {
    for (const work of this.#callers) {
      void this.#request(work, this.#calls.plain, { timeout: timeoutMs })
      void this.#request(work, this.#calls.keyed, {
        timeout: timeoutMs,
        select: { key: `key ${this.#routingKeyCount++}` },
      })
    }
  }

  async #request(work: Dispatcher, counts: CallCounts, options: CallOptions): Promise<void> {
    counts.calls++
    this.#pendingCalls++
    await work.request('ping', null, options).catch(() => counts.failed++)
    this.#pendingCalls--
  }

  /**
   * Writes a value on the first healthy peer. Only one write is in flight at a time, because several would be batched
   * and sent over TCP, which would hide a datagram that can't get through.
   */
  #write(): void {
    const { least, step, count } = valueBytes
    this.#pendingWriteAtMs = this.sim.now()
    this.#healthyPeers[0]?.set('value', 'x'.repeat(least + step * (this.#writeCount++ % count)))
  }

  #endWrite(): void {
    this.#slowestWriteMs = Math.max(this.#slowestWriteMs, this.sim.now() - (this.#pendingWriteAtMs ?? Infinity))
    this.#pendingWriteAtMs = undefined
  }
}

function createCallCounts(): CallCounts {
  return { calls: 0, failed: 0 }
}
