import { seededRandom } from '../../lib/common/pure/random.js'
import type { Bottleneck } from './bandwidth.js'
import { VirtualClock } from './clock.js'
import { Disk } from './disk.js'
import type { ScheduledEvent } from './queue.js'
import type { VirtualTime } from './time.js'
import { createTrafficCounters, type Count, type TrafficClass } from './traffic.js'

/** Phases of a turn of the event loop. A stalled loop catches up in this order. */
const phases = ['timer', 'input', 'soon'] as const

export type Phase = (typeof phases)[number]

/** What listens on the port of a machine. */
export interface Socket {
  /** A datagram arrives. */
  receiveDatagram(bytes: Uint8Array, from: Machine): void
  networkChanged(): void
  /** Its process was killed. */
  sever(): void
}

/** Port of every peer: each machine has only one. */
const port = 9_000

/** Name of the peer on the machine with this index. */
export function peerNameForIndex(index: number): string {
  return `${hostOf(index)}:${port}`
}

function hostOf(index: number): string {
  return `10.${(index >> 16) & 255}.${(index >> 8) & 255}.${index & 255}`
}

function noop(): void {}

/** Receive buffer of a UDP socket: `rmem_default` on Linux. Further datagrams are lost. */
const receiveBufferBytes = 212_992

/** Space that a datagram takes in the receive buffer beside its payload. */
const datagramOverheadBytes = 768

/**
 * A host for one peer, which can crash and start again under the same name. Its clock can be wrong, and its event loop
 * can stall: events then wait until the stall ends.
 */
export class Machine {
  readonly time: VirtualTime
  readonly index: number
  readonly host: string
  readonly port: number
  /** `host:port`, the name of the peer on it. */
  readonly name: string
  /** Group in a network partition. Machines of different groups do not reach each other. */
  group = 0
  /** Error of its wall clock, milliseconds. */
  clockSkewMs = 0
  /** Rises with every start and crash. Timers and sockets of an earlier epoch have no effect. */
  epoch = 0
  /** The transport that listens on its port; undefined: connections are refused. */
  socket: Socket | undefined
  /** Whether the host itself is down, so that it does not even refuse connections. */
  isSilent = false
  /** Its bandwidth for sending and for receiving; undefined: no limit. */
  sending: Bottleneck | undefined
  receiving: Bottleneck | undefined
  /** Messages that it has sent. */
  readonly sent: Readonly<Record<TrafficClass, Count>> = createTrafficCounters()
  /** Called before any code runs on this machine. The simulation then lets promises settle. */
  beforeRun: () => void = noop
  /** What its program waits for, such as the end of `stop()`. Each function ends one wait. */
  readonly awaited = new Set<() => void>()
  /** Called when such a wait begins. */
  onAwaited: () => void = noop
  /** Functions that are called once, when its process is killed. */
  readonly onCrash: (() => void)[] = []
  /** Replaces its own disk with one that other machines can use too. A crash doesn't damage that disk. */
  sharedDisk: Disk | undefined
  readonly #seed: number
  #disk: Disk | undefined
  #pausedUntilUs = 0
  #pausedAtUs = 0
  #stalledUs = 0
  #deferred: Record<Phase, ScheduledEvent[]> = { timer: [], input: [], soon: [] }
  #deferredBytes = 0

  constructor(time: VirtualTime, index: number, seed = 0) {
    this.#seed = seed
    this.time = time
    this.index = index
    this.host = hostOf(index)
    this.port = port
    this.name = peerNameForIndex(index)
  }

  /** Survives crashes and boots. It has its own random source, so using it doesn't shift any other sequence. */
  get disk(): Disk {
    return this.sharedDisk ?? (this.#disk ??= new Disk(seededRandom(this.#seed).fork(`disk ${this.index}`)))
  }

  /** Whether its event loop is stalled. */
  get isPaused(): boolean {
    return this.#pausedUntilUs > this.time.nowUs
  }

  /** Total duration of all stalls so far, milliseconds. */
  get stalledMs(): number {
    const nowUs = this.isPaused ? this.time.nowUs - this.#pausedAtUs : 0
    return (this.#stalledUs + nowUs) / 1_000
  }

  /** Switches the machine on. The returned clock is valid until the next crash or boot. */
  boot(): VirtualClock {
    this.#nextEpoch()
    this.isSilent = false
    return new VirtualClock(this)
  }

  /**
   * Kills the process without a leave message, and damages unsynced data on the disk as a power failure would.
   * `silently`: the host goes down too, and refuses no connections.
   */
  crash(silently: boolean): void {
    const socket = this.socket
    this.socket = undefined
    this.#nextEpoch()
    this.#disk?.losePower()
    this.isSilent = silently
    socket?.sever()
  }

  /** Stalls the event loop for `ms`. An earlier stall that lasts longer still counts. */
  pause(ms: number): void {
    if (!this.isPaused) this.#pausedAtUs = this.time.nowUs
    this.#pausedUntilUs = Math.max(this.#pausedUntilUs, this.time.nowUs + Math.ceil(ms * 1_000))
    this.time.at(this.#pausedUntilUs, { run: () => this.#resume() })
  }

  /** While the event loop is stalled, keeps the event until the stall ends. False: the event can run now. */
  defers(phase: Phase, event: ScheduledEvent): boolean {
    if (!this.isPaused) return false
    this.#deferred[phase].push(event)
    return true
  }

  /** Like {@link defers}, for a datagram. If the receive buffer is full, the datagram is lost. */
  defersDatagram(bytes: number, event: ScheduledEvent): boolean {
    if (!this.isPaused) return false
    if (this.#deferredBytes < receiveBufferBytes) {
      this.#deferredBytes += bytes + datagramOverheadBytes
      this.#deferred.input.push(event)
    }
    return true
  }

  #resume(): void {
    if (this.isPaused || this.#pausedUntilUs === 0) return
    this.#pausedUntilUs = 0
    this.#stalledUs += this.time.nowUs - this.#pausedAtUs
    const deferred = this.#takeDeferred()
    for (const phase of phases) for (const event of deferred[phase]) this.time.after(0, event)
  }

  #nextEpoch(): void {
    this.epoch++
    this.#pausedUntilUs = 0
    this.#takeDeferred()
    for (const end of this.awaited) end()
    for (const run of this.onCrash.splice(0)) run()
  }

  #takeDeferred(): Record<Phase, ScheduledEvent[]> {
    const deferred = this.#deferred
    this.#deferred = { timer: [], input: [], soon: [] }
    this.#deferredBytes = 0
    return deferred
  }
}
