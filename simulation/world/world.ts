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

/**
 * Number of simulation events between calls to {@link World.onProgress}. In a busy run, this many events can take
 * several seconds of real time.
 */
const stepsPerProgressReport = 10_000

/** Options for a simulated world. */
export interface WorldOptions {
  readonly seed: number
  /** Overrides for the default network conditions, which are those of a healthy local network. */
  readonly conditions?: Partial<Conditions>
  readonly checks?: readonly ((context: CheckContext) => Check)[]
  /** The interval between runs of the expensive checks, in milliseconds. Defaults to 1,000. */
  readonly sweepMs?: number
  /**
   * Limits the invariant checks to every nth peer, because their memory usage grows with the number of pairs of peers.
   * Defaults to 1, which checks all peers.
   */
  readonly watchEvery?: number
}

/** A peer in the world: a {@link BarePeer} or a {@link FullPeer}. */
export interface SimulatedPeer extends ObservedPeer {
  readonly machine: Machine
  readonly isUp: boolean
}

/** Receives every message and protocol event (notice) in a simulation. It must not modify anything. */
export interface WorldObserver {
  sent(from: Machine, to: string, bytes: Uint8Array): void
  lost(from: Machine, to: Machine, bytes: Uint8Array): void
  delivered(from: Machine, to: Machine, bytes: Uint8Array): void
  onPeerNotices(peer: SimulatedPeer, notices: readonly Notice[]): void
}

/**
 * Everything that a run needs apart from the peers: time, the network, machines and invariant checks. All random
 * numbers come from one seed, and `trace` hashes every message and protocol event.
 */
export class World implements TrafficListener {
  readonly time = new VirtualTime()
  readonly trace = new Trace()
  readonly random: Random
  readonly network: Network
  readonly checker: Checker
  readonly peers: SimulatedPeer[] = []
  /** Counts of the messages sent by all machines. */
  readonly traffic: Readonly<Record<TrafficClass, Count>> = createTrafficCounters()
  /** Called with each batch of protocol events (notices) from any peer. */
  onNotices: (observer: SimulatedPeer, notices: readonly Notice[]) => void = () => {}
  /** Called with every message that arrives, and the machine that sent it. */
  onDelivery: ((via: 'datagram' | 'stream', bytes: Uint8Array, from: Machine) => void) | undefined
  /**
   * Called after each batch of events in {@link World.run}, because a busy virtual second can take minutes to simulate.
   */
  onProgress: (() => void) | undefined
  wiretap: WorldObserver | undefined
  readonly #seed: number
  readonly #sweepIntervalMs: number
  readonly #watchEvery: number

  constructor(options: WorldOptions) {
    this.#seed = options.seed
    this.random = seededRandom(options.seed)
    this.network = new Network(this.time, this.random.fork('network'), this, options.conditions)
    this.checker = new Checker(() => this.time.nowMs, options.checks ?? [])
    this.#sweepIntervalMs = options.sweepMs ?? 1_000
    this.#watchEvery = options.watchEvery ?? 1
    this.#scheduleSweep()
  }

  /** Adds a machine that is connected to the network, but hasn't been booted. */
  addMachine(): Machine {
    const machine = new Machine(this.time, this.network.size, this.#seed)
    this.network.attach(machine)
    return machine
  }

  /** Returns all running peers. */
  up(): SimulatedPeer[] {
    return this.peers.filter((peer) => peer.isUp)
  }

  /**
   * Advances time synchronously by `ms`. This only works for {@link BarePeer}s, because a {@link FullPeer} uses
   * promises, which need a chance to settle between calls to {@link VirtualTime.step}.
   */
  run(ms: number): void {
    const untilUs = this.time.nowUs + Math.round(ms * 1_000)
    while (this.time.step(untilUs)) if (this.time.steps % stepsPerProgressReport === 0) this.onProgress?.()
  }

  /** Advances time until `condition` returns true, or for at most `maxMs`. Returns the last result of `condition`. */
  runUntil(condition: () => boolean, maxMs: number, everyMs = 10): boolean {
    for (let leftMs = maxMs; leftMs > 0; leftMs -= everyMs) {
      if (condition()) return true
      this.run(Math.min(everyMs, leftMs))
    }
    return condition()
  }

  /** Called when a peer delivers protocol events (notices) to the application. */
  dispatchNotices(observer: SimulatedPeer, notices: readonly Notice[]): void {
    this.trace.number(this.time.nowUs)
    this.trace.number(observer.index)
    for (const notice of notices) this.#traceNotice(notice)
    if (observer.index % this.#watchEvery === 0) this.checker.onNotices(observer, notices)
    this.onNotices(observer, notices)
    this.wiretap?.onPeerNotices(observer, notices)
  }

  sent(from: Machine, to: string, via: 'datagram' | 'stream', bytes: Uint8Array): void {
    const kind = getTrafficClass(bytes)
    countMessage(this.traffic, kind, bytes.length)
    countMessage(from.sent, kind, bytes.length)
    this.checker.onSend(from.index, via, kind, bytes.length)
    this.wiretap?.sent(from, to, bytes)
  }

  lost(from: Machine, to: Machine, bytes: Uint8Array): void {
    this.wiretap?.lost(from, to, bytes)
  }

  /** Called after a peer has processed a message or a timer, and applied the resulting effects. */
  onPeerStep(observer: SimulatedPeer): void {
    if (observer.index % this.#watchEvery === 0) this.checker.onStep(observer)
  }

  delivered(from: Machine, to: Machine, via: 'datagram' | 'stream', bytes: Uint8Array): void {
    this.trace.number(this.time.nowUs)
    this.trace.number(from.index * 0x100_0000 + to.index * 2 + (via === 'stream' ? 1 : 0))
    this.trace.bytes(bytes)
    this.onDelivery?.(via, bytes, from)
    this.wiretap?.delivered(from, to, bytes)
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
    this.time.after(this.#sweepIntervalMs * 1_000, sweep)
  }
}
