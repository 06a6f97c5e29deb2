import { SendBuffer } from '../common/send-buffer.js'
import { defaultLimits } from '../net/limits.js'
import { highWaterBytes, type PeerPort } from '../peer/port.js'
import {
  startsStream,
  maxFrameBytes,
  frameHeaderBytes,
  type FrameHeader,
  splitIntoParts,
  writeHeader,
} from './frame.js'
import { MessageAssembler } from './message-assembler.js'
import { maxMessageBytes } from './message.js'

/**
 * Maximum number of unacknowledged bytes buffered per remote peer. If it is exceeded, all messages buffered for that
 * peer are dropped. A message sent to several peers is stored only once.
 */
const maxUnackedBytes = 2 * maxMessageBytes
/**
 * The backpressure limit for the final flush on shutdown, in bytes of connection backlog. It leaves part of the
 * connection's buffer free for the last gossip messages.
 */
const finalFlushBacklogBytes = defaultLimits.maxLinkBytes - (2 << 20)

/**
 * Determines how shutdown treats an unacknowledged message:
 *
 * - `packet`: Shutdown waits for the message, and warns if it might have been lost.
 * - `optional`: Shutdown waits but doesn't warn, because losing the message doesn't make any client miss a packet.
 * - `control`: Shutdown neither waits nor warns. These messages update the server list.
 */
export type MessageImportance = 'packet' | 'optional' | 'control'

/**
 * A remote peer with Socket.IO servers, and the message streams to and from it. Each message is kept until the peer
 * acknowledges it, and is resent if the connection is lost.
 */
export class RemotePeer {
  readonly name: string
  /** The peer's incarnation, or 0 if it isn't known yet. */
  incarnation = 0
  isAlive = false
  /** Whether the peer is known to have left or exited, so that it has no clients that could miss a packet. */
  isGone = false
  /** When the peer was last seen to fail, according to the local clock. Meaningful only while `isAlive` is false. */
  failedAt = Infinity
  /** Maps the UID of each of the peer's servers to its group. */
  readonly servers = new Map<string, string>()
  /** The number of servers that the peer has in each Socket.IO cluster. */
  readonly clusters = new Map<string, number>()
  /**
   * The UIDs of closed local servers that have been temporarily announced as open again, so that the peer accepts their
   * late messages. They are announced as closed on the next flush.
   */
  readonly reannouncedUids = new Set<string>()
  /** Whether the peer's server list has arrived. */
  hasServerList = false
  readonly #port: PeerPort
  readonly #deliver: (message: Buffer) => void
  readonly #outbox: SendBuffer
  #assembler: MessageAssembler
  /** Whether outgoing messages are being accepted and buffered. */
  #isStreamOpen = false
  /** Whether the peer has acknowledged any data since the current stream to it started. */
  #isStreamAcked = false
  /** Whether any received data hasn't been acknowledged yet. */
  #needsAck = false
  /** Whether the connection's backlog is too large to write more. */
  #isCongested = false
  /**
   * The sequence number of the oldest unacknowledged message part at the last `resendIfOverdue` call. That part is
   * overdue if it is still the oldest at the next call.
   */
  #oldestUnackedSequence = 0
  /**
   * Sequence numbers of outgoing message parts. `#lastPacketSequence` is the last part that carries a Socket.IO packet,
   * and `#lastAwaitedSequence` is the last part that shutdown must wait for.
   */
  #lastPacketSequence = 0
  #lastAwaitedSequence = 0
  /** The last message part that a shutdown must deliver, or undefined if there is none or it has been acknowledged. */
  #requiredSequence: number | undefined

  /**
   * @param firstSequence the sequence number of the first outgoing message part. It must be higher than any that the
   *   remote peer might have received before.
   */
  constructor(name: string, port: PeerPort, firstSequence: number, deliver: (message: Buffer) => void) {
    this.name = name
    this.#port = port
    this.#deliver = deliver
    this.#outbox = new SendBuffer({ maxBytes: maxUnackedBytes, first: firstSequence })
    this.#assembler = new MessageAssembler(maxMessageBytes, deliver)
  }

  /** The sequence number of the next message part for this peer. */
  get nextSequence(): number {
    return this.#outbox.end
  }

  /**
   * Whether messages are being buffered for this peer. If not, the next message must be sent with
   * {@link RemotePeer.start}.
   */
  get isOpen(): boolean {
    return this.#isStreamOpen
  }

  /** Whether a volatile message can be sent immediately. */
  get canSendImmediately(): boolean {
    return this.isAlive && this.#isStreamOpen && !this.#isCongested
  }

  /** Whether any packets are unacknowledged. */
  get hasUnackedPackets(): boolean {
    return this.#lastPacketSequence >= this.#outbox.first
  }

  /** Whether any packets that were marked by {@link RemotePeer.requireDelivery} are unacknowledged. */
  get lacksRequiredPackets(): boolean {
    return this.#requiredSequence !== undefined && !this.isGone
  }

  /**
   * Marks the packets sent so far as ones that the shutdown must deliver. A peer that failed before the time `since`
   * is exempt, because a partition can't be distinguished from a host that was switched off.
   */
  requireDelivery(since: number): void {
    if ((this.isAlive || this.failedAt >= since) && this.hasUnackedPackets)
      this.#requiredSequence = this.#lastPacketSequence
  }

  /** Whether shutdown has to wait for this peer to acknowledge messages. */
  get blocksShutdown(): boolean {
    return this.isAlive && this.#lastAwaitedSequence >= this.#outbox.first
  }

  /**
   * Whether a Socket.IO cluster's messages should be sent to this peer. It gets them for all namespaces, because its
   * announcement of a new namespace may still be in flight.
   */
  isInCluster(cluster: string): boolean {
    return this.hasServerList ? this.clusters.has(cluster) : this.isAlive
  }

  /** Starts a new stream with this message. Earlier messages that haven't been delivered are dropped. */
  start(message: Uint8Array): void {
    this.close()
    this.#outbox.addShared(splitIntoParts(message, 'start'))
    this.#isStreamOpen = true
    this.#isStreamAcked = false
  }

  /** Drops all buffered messages, and ignores new ones until `start` is called. */
  close(): void {
    this.#outbox.takeAll()
    this.reannouncedUids.clear()
    this.#isCongested = false
    this.#isStreamOpen = false
  }

  /** Buffers a message for the next {@link RemotePeer.flush}. Returns false if too much data is unacknowledged. */
  add(parts: readonly Uint8Array[], importance: MessageImportance = 'packet'): boolean {
    if (!this.#isStreamOpen) return true
    if (!this.#outbox.addShared(parts)) return false
    if (importance === 'packet') this.#lastPacketSequence = this.#outbox.end - 1
    if (importance !== 'control') this.#lastAwaitedSequence = this.#outbox.end - 1
    return true
  }

  /** Sends as much buffered data as the connection can accept. */
  flush(): void {
    this.#writeBufferedParts(highWaterBytes)
  }

  /**
   * Sends the buffered messages before shutdown, using a higher backpressure limit than usual. Returns false if
   * Socket.IO packets might be lost.
   */
  flushFinal(): boolean {
    this.#isCongested = false
    this.#writeBufferedParts(finalFlushBacklogBytes)
    this.sendAck()
    // Assume that the packets will be delivered only if the backlog is small. Once the local peer has stopped, its
    // connections get at most one second to flush, and delivery isn't confirmed.
    return !this.hasUnackedPackets || (this.isAlive && this.#port.backlog(this.name) <= highWaterBytes)
  }

  /** Resolves once the peer has acknowledged the packets sent so far or has failed, or after `ms`. */
  async waitForDelivery(ms: number): Promise<void> {
    if (!this.blocksShutdown) return
    // Request an immediate acknowledgment, which must follow the packets.
    this.flush()
    this.#sendFrame(this.#outbox.firstUnsentSequence, [])
    await this.#outbox.flushed(this.#port.clock, ms)
  }

  /** Records that the peer has failed or left. */
  markStopped(): void {
    this.isAlive = false
    this.failedAt = this.#port.clock.now()
    this.#outbox.releaseWaiters()
  }

  /** Resumes sending once the connection has drained. */
  handleDrain(): void {
    this.#isCongested = false
    this.flush()
  }

  /** Resends all unacknowledged data, for example after the connection was lost or replaced. */
  resend(): void {
    this.#outbox.rewind()
    this.handleDrain()
  }

  /**
   * Resends data that should have been acknowledged by now, unless the connection still has a backlog. Returns whether
   * any data is unacknowledged.
   */
  resendIfOverdue(): boolean {
    const { first, isEmpty } = this.#outbox
    const isOverdue = !isEmpty && this.#oldestUnackedSequence === first
    this.#oldestUnackedSequence = isEmpty ? 0 : first
    if (isOverdue && this.#port.backlog(this.name) === 0) this.resend()
    return !isEmpty
  }

  /** Resets the streams, because a new incarnation knows nothing about the previous one's messages. */
  resetForIncarnation(incarnation: number): void {
    this.incarnation = incarnation
    this.hasServerList = false
    this.isGone = false
    this.#requiredSequence = undefined
    this.#assembler = new MessageAssembler(maxMessageBytes, this.#deliver)
    this.close()
  }

  /**
   * Handles the acknowledgment in a frame's header. Call this before processing the messages in the frame.
   *
   * Closes the outgoing stream if the remote peer has lost its state for this peer. That shows as a frame that both
   * starts a new stream and acknowledges nothing. Both signs are required, because a late frame from a replaced
   * connection can also acknowledge nothing.
   */
  acknowledged({ acknowledged, first }: FrameHeader, frame: Buffer): void {
    const isNewStream = startsStream(frame) && first > this.#assembler.lastReceivedSequence
    if (acknowledged > 0) {
      this.#outbox.acknowledgeThrough(acknowledged)
      if (acknowledged >= (this.#requiredSequence ?? Infinity)) this.#requiredSequence = undefined
      this.#isStreamAcked ||= isNewStream || this.#assembler.lastReceivedSequence > 0
    } else if (isNewStream && this.#isStreamAcked) {
      this.close()
    }
  }

  /** Processes the message data in a frame. Returns false if the frame is malformed or a message is too large. */
  receive(header: FrameHeader, frame: Buffer): boolean {
    this.#needsAck ||= frame.length > frameHeaderBytes
    if (frame.length === frameHeaderBytes && header.first > 0) this.sendAck()
    return this.#assembler.addFrame(header.first, frame)
  }

  /** Acknowledges the received data, unless an outgoing frame has already done so. */
  sendAck(): void {
    if (this.#needsAck && this.isAlive) this.#sendFrame(0, [])
  }

  #writeBufferedParts(maxBacklogBytes: number): void {
    while (this.isAlive && this.#outbox.hasUnsent && !this.#isCongested) {
      const first = this.#outbox.firstUnsentSequence
      this.#isCongested =
        this.#sendFrame(first, this.#outbox.nextBatch(maxFrameBytes - frameHeaderBytes)) > maxBacklogBytes
    }
  }

  #sendFrame(first: number, parts: readonly Uint8Array[]): number {
    this.#needsAck = false
    const { incarnation: sender } = this.#port
    const header = writeHeader({
      sender,
      receiver: this.incarnation,
      acknowledged: this.#assembler.lastReceivedSequence,
      first,
    })
    return this.#port.send(this.name, [header, ...parts])
  }
}
