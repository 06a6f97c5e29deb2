import { thresholds } from '../../lib/common/pure/thresholds.js'
import type { LinkDown } from '../../lib/net/transport.js'
import type { Machine, Socket } from './machine.js'
import type { Network } from './network.js'
import { Pacer } from './pacer.js'
import type { ScheduledEvent } from './queue.js'
import { segmentBytes } from './send-queue.js'

/** The transport at one end of a link. Every `Socket` implements this interface. */
export interface LinkOwner extends Socket {
  readonly machine: Machine
  readonly isClosed: boolean
  /**
   * The name of the cluster that the transport belongs to. It is undefined for a raw socket, which can connect to any
   * cluster.
   */
  readonly cluster: string | undefined
  /** Returns whether the other end belongs to the same cluster, and reports a rejection if it doesn't. */
  checkCluster(other: LinkOwner): boolean
  accept(dialler: Link): Link
  onLinkOpened(link: Link): void
  receiveFrame(bytes: Uint8Array, from: string): void
  drained(link: Link): void
  onLinkFailed(link: Link, how: LinkDown, wasDialling: boolean, framesLost: number): void
}

/**
 * The delay before a connection attempt that got no response is retried. It doubles with each retry, until the
 * connection times out after `connectTimeoutMs`.
 */
export const connectRetryDelayMs = 1_000
export const connectTimeoutMs = 3_000

/** The TCP retransmission timeout. */
const retransmitTimeoutMs = 200

/** A connection breaks after this long without progress. */
const stallTimeoutMs = 10_000

/** Maximum bytes queued for one peer. Additional frames are dropped. */
const maxQueuedBytes = 32 << 20

/**
 * Returns the combined size of the kernel's socket buffers at both ends of a connection. Bytes are only queued in the
 * process once these buffers are full.
 */
export const kernelBufferBytes = (highWaterMarkBytes = thresholds.highWaterMarkBytes): number => 4 * highWaterMarkBytes

/**
 * The backpressure thresholds. If a link's backlog reaches the high-water mark, the link later calls its owner's
 * `drained` method when the backlog falls below the low-water mark.
 */
const highWaterBytes = (): number => thresholds.highWaterMarkBytes / 2
const lowWaterBytes = (): number => thresholds.highWaterMarkBytes / 8

/**
 * One end of a simulated TCP connection. Frames arrive in order or not at all. Lost segments are retransmitted, so
 * packet loss appears as delay. If nothing gets through, frames are queued until a timeout breaks the connection. On a
 * throttled link, small frames overtake large ones that haven't been sent yet.
 */
export class Link {
  readonly owner: LinkOwner
  readonly peer: string
  readonly #network: Network
  #state: 'dialling' | 'up' | 'down' = 'dialling'
  #remote: Link | undefined
  /**
   * Applies bandwidth limits to outgoing frames. It is created when the link is first throttled, and all later frames
   * go through it so that they stay in order.
   */
  #pacer: Pacer | undefined
  /** Frames that haven't been sent yet. */
  #unsentFrames: Uint8Array[] = []
  /** Bytes that the other end has not received yet. */
  #undeliveredBytes = 0
  #reachedHighWater = false
  #lastArrivalUs = 0
  #stalledAtUs: number | undefined
  #connectStartedAtUs = 0
  #hasDialled = false

  constructor(owner: LinkOwner, peer: string, network: Network) {
    this.owner = owner
    this.peer = peer
    this.#network = network
  }

  get isUp(): boolean {
    return this.#state === 'up'
  }

  get isDown(): boolean {
    return this.#state === 'down'
  }

  /** Whether a frame from the other end is currently being transmitted over a throttled link. */
  get isReceiving(): boolean {
    const other = this.#remote
    return other !== undefined && other.#pacer?.isSending === true
  }

  /**
   * The number of bytes that are queued in the process because the kernel's buffers are full. On a throttled link,
   * those buffers hold far less.
   */
  get backlogBytes(): number {
    return Math.max(
      this.#pacer?.backlogBytes ?? 0,
      this.#undeliveredBytes - (this.#state === 'up' ? kernelBufferBytes() : 0),
    )
  }

  /** Sends a frame. Returns false if it was dropped because too many bytes are already queued. */
  send(frame: Uint8Array): boolean {
    if (this.#undeliveredBytes > 0 && this.#undeliveredBytes + frame.length > maxQueuedBytes) return false
    this.#undeliveredBytes += frame.length
    this.#pacer ??= this.#createPacerIfThrottled()
    if (this.#pacer === undefined) this.#forward(frame)
    else this.#pacer.add(frame)
    this.#reachedHighWater ||= this.backlogBytes >= highWaterBytes()
    return true
  }

  /** Starts connecting to the peer. */
  dial(): void {
    this.#connectStartedAtUs = this.#network.time.nowUs
    this.#hasDialled = true
    this.#attemptConnection(connectRetryDelayMs)
  }

  /** Closes this end. Unless `silent` is true, the other end is notified after all in-flight frames have arrived. */
  close(silent = false): void {
    if (this.#state === 'down') return
    this.#state = 'down'
    const other = this.#remote
    if (other === undefined || silent || this.#unsentFrames.length > 0) this.#pacer?.clear()
    if (other === undefined || silent) return
    if (this.#pacer === undefined) this.#sendEnd(other)
    else this.#pacer.finish(() => this.#sendEnd(other))
  }

  /**
   * Handles a change in network conditions. A stalled stream that can now continue resumes at its next retransmission.
   * Because of TCP backoff, that random delay grows with the length of the stall, up to about two seconds.
   */
  onNetworkChange(): void {
    this.#pacer?.onNetworkChange()
    const other = this.#remote
    if (this.#hasDialled && other !== undefined && this.#network.refuses(this.owner.machine, other.owner.machine)) {
      for (const end of [this, other]) end.#scheduleResponse(this.owner.machine, () => end.#fail('closed'))
    }
    const stalledAtUs = this.#stalledAtUs
    if (stalledAtUs === undefined || !this.#isPathOpen()) return
    const backoffUs = Math.min(this.#network.time.nowUs - stalledAtUs, 2_000_000)
    this.#network.time.after((retransmitTimeoutMs * 1_000 + backoffUs) * this.#network.unit(), {
      run: () => {
        if (this.#stalledAtUs === stalledAtUs && this.#isPathOpen()) this.#flush()
      },
    })
  }

  #createPacerIfThrottled(): Pacer | undefined {
    const from = this.owner.machine
    const to = this.#remote?.owner.machine ?? this.#network.machine(this.peer)
    if (to === undefined || (from.outboundLimit === undefined && to.inboundLimit === undefined)) return undefined
    return new Pacer(this.#network, from, to, {
      isBlocked: () => this.#unsentFrames.length > 0,
      forward: (frame) => this.#forward(frame),
      onBacklogReduced: () => this.#reportDrain(),
    })
  }

  #forward(frame: Uint8Array): void {
    // A frame that is sent from the `onLinkOpened` handler must not overtake those that were queued while connecting.
    const isNext = this.#state !== 'dialling' && this.#stalledAtUs === undefined && this.#unsentFrames.length === 0
    if (isNext && this.#isPathOpen()) this.#transmit(frame)
    else this.#queueFrame(frame)
  }

  #sendEnd(other: Link): void {
    const travelUs = this.#network.travelUs(this.owner.machine, other.owner.machine, 0)
    this.#network.time.at(
      Math.max(this.#lastArrivalUs, this.#network.time.nowUs + Math.ceil(travelUs)),
      this.#createInputEvent(other.owner, () => {
        if (this.#isPathOpen()) other.#fail('closed')
      }),
    )
  }

  #attemptConnection(retryMs: number): void {
    const { time } = this.#network
    const from = this.owner.machine
    const to = this.#network.machine(this.peer)
    const leftUs = this.#connectStartedAtUs + connectTimeoutMs * 1_000 - time.nowUs
    const retry = (): void => {
      if (this.#state !== 'dialling') return
      if (time.nowUs >= this.#connectStartedAtUs + connectTimeoutMs * 1_000) this.#fail('unreachable')
      else this.#attemptConnection(retryMs * 2)
    }
    time.after(Math.min(retryMs * 1_000, leftUs), this.#createInputEvent(this.owner, retry))
    if (to === undefined || !this.#isPathOpen() || this.#network.chance(this.#network.conditions(from, to).loss)) return
    // The travel time covers the TCP handshake and the protocol's first message.
    const travelUs = this.#travelUs(from, to, 0) + this.#travelUs(to, from, 0) + this.#travelUs(from, to, 100)
    const syn: ScheduledEvent = {
      run: () => {
        if (
          this.#state !== 'dialling' ||
          this.#remote !== undefined ||
          to.isHostDown ||
          to.deferIfStalled('input', syn)
        )
          return
        if (to.socket === undefined || this.#network.refuses(from, to))
          return this.#scheduleResponse(to, () => this.#fail('refused'))
        to.beforeRun()
        const acceptor = to.socket as LinkOwner
        if (!acceptor.checkCluster(this.owner)) {
          return this.#scheduleResponse(to, () => {
            if (!this.owner.checkCluster(acceptor)) this.#fail('unreachable')
          })
        }
        this.#remote = acceptor.accept(this)
        this.#scheduleResponse(to, () => this.#open())
      },
    }
    time.after(travelUs, syn)
  }

  #scheduleResponse(from: Machine, then: () => void): void {
    this.#network.time.after(this.#travelUs(from, this.owner.machine, 100), this.#createInputEvent(this.owner, then))
  }

  /** Connects this end to the one that initiated the connection. */
  onAccepted(other: Link): void {
    this.#remote = other
    this.#open()
  }

  #open(): void {
    if (this.#state !== 'dialling') return
    this.#state = 'up'
    this.owner.onLinkOpened(this)
    this.#flush()
  }

  #fail(how: LinkDown): void {
    if (this.#state === 'down') return
    const wasDialling = this.#state === 'dialling'
    this.#state = 'down'
    this.owner.onLinkFailed(this, how, wasDialling, this.#unsentFrames.length + (this.#pacer?.clear() ?? 0))
    this.#unsentFrames = []
  }

  #flush(): void {
    const frames = this.#unsentFrames
    this.#unsentFrames = []
    this.#stalledAtUs = undefined
    for (const frame of frames) this.#transmit(frame)
    this.#pacer?.resume()
  }

  #queueFrame(frame: Uint8Array): void {
    this.#unsentFrames.push(frame)
    if (this.#state !== 'up' || this.#stalledAtUs !== undefined) return
    const stalledAtUs = this.#network.time.nowUs
    this.#stalledAtUs = stalledAtUs
    const broken = (): void => {
      if (this.#stalledAtUs !== stalledAtUs || this.#state !== 'up') return
      const other = this.#remote
      this.#fail('closed')
      if (other !== undefined)
        this.#network.time.after(
          0,
          this.#createInputEvent(other.owner, () => other.#fail('closed')),
        )
    }
    this.#network.time.after(stallTimeoutMs * 1_000, this.#createInputEvent(this.owner, broken))
  }

  #transmit(frame: Uint8Array): void {
    const other = this.#remote
    if (other === undefined) return
    const from = this.owner.machine
    const to = other.owner.machine
    this.#network.frameSent(from, this.peer, frame)
    const { time } = this.#network
    const travelUs = this.#travelUs(from, to, frame.length) + this.#retransmissionUs(from, to, frame.length)
    this.#lastArrivalUs = Math.max(this.#lastArrivalUs, time.nowUs + Math.ceil(travelUs))
    const arrival: ScheduledEvent = {
      run: () => {
        if (to.isHostDown || !this.#isPathOpen()) return this.#queueFrame(frame)
        if (other.#state === 'down') return this.#scheduleResponse(to, () => this.#fail('closed'))
        if (to.deferIfStalled('input', arrival)) return
        to.beforeRun()
        other.#open()
        this.#onDelivered(frame.length)
        this.#network.delivered(from, to, 'stream', frame)
        other.owner.receiveFrame(frame, this.owner.machine.name)
      },
    }
    time.at(this.#lastArrivalUs, arrival)
  }

  #onDelivered(bytes: number): void {
    this.#undeliveredBytes -= bytes
    this.#reportDrain()
  }

  #reportDrain(): void {
    if (!this.#reachedHighWater || this.backlogBytes >= lowWaterBytes() || this.#state === 'down') return
    this.#reachedHighWater = false
    this.#network.time.after(
      0,
      this.#createInputEvent(this.owner, () => this.owner.drained(this)),
    )
  }

  /** Returns a random delay caused by retransmitting lost segments. */
  #retransmissionUs(from: Machine, to: Machine, bytes: number): number {
    const { loss, latencyMs } = this.#network.conditions(from, to)
    if (loss === 0) return 0
    const segments = Math.ceil(bytes / segmentBytes)
    if (!this.#network.chance(1 - (1 - loss) ** segments)) return 0
    // Fast retransmit needs duplicate acknowledgments for later segments, so a short frame has to wait for the timeout.
    let delayUs = segments > 4 ? 4_000 * latencyMs[1] : retransmitTimeoutMs * 1_000
    let waitUs = retransmitTimeoutMs * 1_000
    for (; waitUs < 5_000_000 && this.#network.chance(loss); waitUs *= 2) delayUs += waitUs
    return delayUs
  }

  #travelUs(from: Machine, to: Machine, bytes: number): number {
    return this.#network.travelUs(from, to, bytes)
  }

  /** Whether traffic can pass in both directions, which a stream requires. */
  #isPathOpen(): boolean {
    const from = this.owner.machine
    const to = this.#remote?.owner.machine ?? this.#network.machine(this.peer)
    if (to === undefined) return false
    return this.#network.passes(from, to, 'stream') && this.#network.passes(to, from, 'stream')
  }

  /**
   * Creates an I/O event for the process that owns `owner`. The event is deferred while that process's event loop is
   * stalled, and is discarded after a crash.
   */
  #createInputEvent(owner: LinkOwner, run: () => void): ScheduledEvent {
    const event: ScheduledEvent = {
      run: () => {
        if (owner.isClosed || owner.machine.deferIfStalled('input', event)) return
        owner.machine.beforeRun()
        run()
      },
    }
    return event
  }
}
