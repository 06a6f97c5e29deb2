import type { Notice } from '../../lib/gossip/effects.js'
import { seededRandom, type Random } from '../../lib/common/pure/random.js'
import type { Conditions } from './conditions.js'
import { Machine } from './machine.js'
import { Network, type TrafficListener } from './network.js'
import type { ScheduledEvent } from './queue.js'
import { Checker, type CheckContext, type Check, type ObservedPeer } from '../checks/checker.js'
import { VirtualTime } from './time.js'
import { Trace } from '../report/trace.js'
import { getTrafficClass, countMessage, createTrafficCounters, type Count, type TrafficClass } from './traffic.js'

/** Number of events between two calls of {@link World.onProgress}: from a second to several of real time. */
const stepsPerProgressReport = 10_000

/** Settings of a simulated world. */
export interface WorldOptions {
  readonly seed: number
  /** Differences from a good local network. */
  readonly conditions?: Partial<Conditions>
  readonly checks?: readonly ((context: CheckContext) => Check)[]
  /** Interval of the expensive checks, milliseconds; default 1,000. */
  readonly sweepMs?: number
  /**
   * Only every n-th peer serves the checks as an observer; default 1, all. The memory of the checks grows with the
   * number of observed pairs.
   */
  readonly watchEvery?: number
}

/** A peer in the world: a {@link BarePeer} or a {@link FullPeer}. */
export interface SimulatedPeer extends ObservedPeer {
  readonly machine: Machine
  readonly isUp: boolean
}

/** Sees every message and notice of a world, and must change nothing. */
export interface WorldObserver {
  sent(from: Machine, to: string, bytes: Uint8Array): void
  lost(from: Machine, to: Machine, bytes: Uint8Array): void
  delivered(from: Machine, to: Machine, bytes: Uint8Array): void
  noticed(peer: SimulatedPeer, notices: readonly Notice[]): void
}

/**
 * Everything that a run needs beside the peers: time, network, machines and checks. All random numbers come from one
 * seed, and the trace covers every message and notice.
 */
export class World implements TrafficListener {
  readonly time = new VirtualTime()
  readonly trace = new Trace()
  readonly random: Random
  readonly network: Network
  readonly checker: Checker
  readonly peers: SimulatedPeer[] = []
  /** Messages that all machines have sent. */
  readonly traffic: Readonly<Record<TrafficClass, Count>> = createTrafficCounters()
  /** Called with all notices of all peers. */
  onNotices: (observer: SimulatedPeer, notices: readonly Notice[]) => void = () => {}
  /** Called with every message that arrives, and the machine that sent it. */
  onDelivery: ((via: 'datagram' | 'stream', bytes: Uint8Array, from: Machine) => void) | undefined
  /** Called after each batch of events in {@link World.run}, because a busy virtual second can take minutes. */
  onProgress: (() => void) | undefined
  tap: WorldObserver | undefined
  readonly #seed: number
  readonly #sweepMs: number
  readonly #watchEvery: number

  constructor(options: WorldOptions) {
    this.#seed = options.seed
    this.random = seededRandom(options.seed)
    this.network = new Network(this.time, this.random.fork('network'), this, options.conditions)
    this.checker = new Checker(() => this.time.nowMs, options.checks ?? [])
    this.#sweepMs = options.sweepMs ?? 1_000
    this.#watchEvery = options.watchEvery ?? 1
    this.#scheduleSweep()
  }

  /** Adds a machine, which is connected and switched off. */
  addMachine(): Machine {
    const machine = new Machine(this.time, this.network.size, this.#seed)
    this.network.attach(machine)
    return machine
  }

  /** All running peers. */
  up(): SimulatedPeer[] {
    return this.peers.filter((peer) => peer.isUp)
  }

  /**
   * Advances time by `ms`. For bare peers only: full peers use promises, which can only settle between two steps of
   * {@link VirtualTime.step}.
   */
  run(ms: number): void {
    const untilUs = this.time.nowUs + Math.round(ms * 1_000)
    while (this.time.step(untilUs)) if (this.time.steps % stepsPerProgressReport === 0) this.onProgress?.()
  }

  /** Advances time until `holds` returns true, at most by `maxMs`. Returns the last result of `holds`. */
  runUntil(condition: () => boolean, maxMs: number, everyMs = 10): boolean {
    for (let leftMs = maxMs; leftMs > 0; leftMs -= everyMs) {
      if (condition()) return true
      this.run(Math.min(everyMs, leftMs))
    }
    return condition()
  }

  /** A peer delivers notices to its user. */
  noticed(observer: SimulatedPeer, notices: readonly Notice[]): void {
    this.trace.number(this.time.nowUs)
    this.trace.number(observer.index)
    for (const notice of notices) this.#traceNotice(notice)
    if (observer.index % this.#watchEvery === 0) this.checker.onNotices(observer, notices)
    this.onNotices(observer, notices)
    this.tap?.noticed(observer, notices)
  }

  sent(from: Machine, to: string, via: 'datagram' | 'stream', bytes: Uint8Array): void {
    const kind = getTrafficClass(bytes)
    countMessage(this.traffic, kind, bytes.length)
    countMessage(from.sent, kind, bytes.length)
    this.checker.onSend(from.index, via, kind, bytes.length)
    this.tap?.sent(from, to, bytes)
  }

  lost(from: Machine, to: Machine, bytes: Uint8Array): void {
    this.tap?.lost(from, to, bytes)
  }

  /** A peer has processed a message or a timer, effects included. */
  stepped(observer: SimulatedPeer): void {
    if (observer.index % this.#watchEvery === 0) this.checker.onStep(observer)
  }

  delivered(from: Machine, to: Machine, via: 'datagram' | 'stream', bytes: Uint8Array): void {
    this.trace.number(this.time.nowUs)
    this.trace.number(from.index * 0x100_0000 + to.index * 2 + (via === 'stream' ? 1 : 0))
    this.trace.bytes(bytes)
    this.onDelivery?.(via, bytes, from)
    this.tap?.delivered(from, to, bytes)
  }

  #traceNotice(notice: Notice): void {
    this.trace.text(notice.kind)
    if ('peer' in notice) this.trace.text(notice.peer)
    if ('key' in notice) this.trace.text(notice.key)
    if ('value' in notice) this.trace.bytes(notice.value)
  }

  #scheduleSweep(): void {
    const sweep: ScheduledEvent = {
      run: () => {
        const up = this.up()
        this.checker.sweep(
          up,
          up.filter(({ index }) => index % this.#watchEvery === 0),
        )
        this.#scheduleSweep()
      },
    }
    this.time.after(this.#sweepMs * 1_000, sweep)
  }
}
