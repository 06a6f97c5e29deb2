import { seededRandom } from '../../lib/common/pure/random.js'
import type { Bottleneck } from './bandwidth.js'
import { VirtualClock } from './clock.js'
import { Disk } from './disk.js'
import type { ScheduledEvent } from './queue.js'
import type { VirtualTime } from './time.js'
import { createTrafficCounters, type Count, type TrafficClass } from './traffic.js'

/** The phases of an event loop iteration. After a stall, deferred events run in this order. */
const phases = ['timer', 'input', 'soon'] as const

export type Phase = (typeof phases)[number]

/** The transport that listens on a machine's port. */
export interface Socket {
  /** Called when a datagram arrives. */
  receiveDatagram(bytes: Uint8Array, from: Machine): void
  onNetworkChange(): void
  /** Called when the socket's process is killed. */
  onProcessKilled(): void
}

/** The port that every peer uses. Each machine runs only one peer. */
const port = 9_000

/** Returns the name of the peer on the machine with this index. */
export function peerNameForIndex(index: number): string {
  return `${getHostForIndex(index)}:${port}`
}

function getHostForIndex(index: number): string {
  return `10.${(index >> 16) & 255}.${(index >> 8) & 255}.${index & 255}`
}

function noop(): void {}

/** The size of a UDP socket's receive buffer (`rmem_default` on Linux). Datagrams that don't fit are dropped. */
const receiveBufferBytes = 212_992

/** The space that a datagram takes up in the receive buffer, in addition to its payload. */
const datagramOverheadBytes = 768

/**
 * A host for one peer, which can crash and restart under the same name. Its clock can be skewed, and its event loop can
 * stall, in which case events are deferred until the stall ends.
 */
export class Machine {
  readonly time: VirtualTime
  readonly index: number
  readonly host: string
  readonly port: number
  /** The name of this machine's peer, as `host:port`. */
  readonly name: string
  /** The machine's group in a network partition. Machines in different groups can't reach each other. */
  group = 0
  /** The offset of the machine's wall clock from the correct time, in milliseconds. */
  clockSkewMs = 0
  /**
   * Identifies the machine's current process. It is incremented on every boot and crash, and timers and sockets from an
   * earlier epoch have no effect.
   */
  epoch = 0
  /** The transport that listens on the machine's port. If undefined, connections are refused. */
  socket: Socket | undefined
  /** Whether the host itself is down, so that connection attempts time out instead of being refused. */
  isHostDown = false
  /** The outbound and inbound bandwidth limits. Each is undefined if there is no limit. */
  outboundLimit: Bottleneck | undefined
  inboundLimit: Bottleneck | undefined
  /** Counts of the messages that this machine has sent. */
  readonly sent: Readonly<Record<TrafficClass, Count>> = createTrafficCounters()
  /**
   * Called before any code runs on this machine, so that the simulation knows to run pending promise callbacks
   * afterward.
   */
  beforeRun: () => void = noop
  /**
   * The operations that the application is currently awaiting, such as `stop()`. Each is represented by a callback that
   * resolves its promise.
   */
  readonly awaited = new Set<() => void>()
  /** Called when a callback is added to `awaited`. */
  onAwaited: () => void = noop
  /** Functions that are called once, when the machine's process is killed. */
  readonly onCrash: (() => void)[] = []
  /**
   * If set, this disk is used instead of the machine's own. Several machines can share it, and their crashes don't
   * damage it.
   */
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
    this.host = getHostForIndex(index)
    this.port = port
    this.name = peerNameForIndex(index)
  }

  /**
   * The disk, which survives crashes and reboots. It has its own random generator, so using it doesn't affect other
   * random choices.
   */
  get disk(): Disk {
    return this.sharedDisk ?? (this.#disk ??= new Disk(seededRandom(this.#seed).fork(`disk ${this.index}`)))
  }

  /** Whether the event loop is stalled. */
  get isPaused(): boolean {
    return this.#pausedUntilUs > this.time.nowUs
  }

  /** The total duration of all stalls so far, in milliseconds. */
  get stalledMs(): number {
    const nowUs = this.isPaused ? this.time.nowUs - this.#pausedAtUs : 0
    return (this.#stalledUs + nowUs) / 1_000
  }

  /** Powers on the machine. The returned clock is valid until the next crash or boot. */
  boot(): VirtualClock {
    this.#startNextEpoch()
    this.isHostDown = false
    return new VirtualClock(this)
  }

  /**
   * Kills the process without a leave message, and damages unsynced data on the disk as a power failure would. If
   * `silently` is true, the host goes down too, so it doesn't even refuse connections.
   */
  crash(silently: boolean): void {
    const socket = this.socket
    this.socket = undefined
    this.#startNextEpoch()
    this.#disk?.losePower()
    this.isHostDown = silently
    socket?.onProcessKilled()
  }

  /** Stalls the event loop for `ms`. This never shortens a stall that is already in progress. */
  pause(ms: number): void {
    if (!this.isPaused) this.#pausedAtUs = this.time.nowUs
    this.#pausedUntilUs = Math.max(this.#pausedUntilUs, this.time.nowUs + Math.ceil(ms * 1_000))
    this.time.at(this.#pausedUntilUs, { run: () => this.#resume() })
  }

  /**
   * If the event loop is stalled, defers the event until the stall ends and returns true. Otherwise returns false, and
   * the caller should run the event now.
   */
  deferIfStalled(phase: Phase, event: ScheduledEvent): boolean {
    if (!this.isPaused) return false
    this.#deferred[phase].push(event)
    return true
  }

  /** Like {@link deferIfStalled}, but for a datagram, which is dropped if the receive buffer is full. */
  deferDatagramIfStalled(bytes: number, event: ScheduledEvent): boolean {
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

  #startNextEpoch(): void {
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
