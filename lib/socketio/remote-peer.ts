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

/** Unacknowledged bytes of a peer. Beyond this, all are dropped. Peers share the memory of equal messages. */
const maxUnackedBytes = 2 * maxMessageBytes
/** Backlog of a connection up to which a stopping peer writes to it. The rest of its limit is for the last gossip. */
const finalFlushBacklogBytes = defaultLimits.maxLinkBytes - (2 << 20)

/**
 * Decides how a shutdown treats an unacknowledged message:
 *
 * - `packet`: It waits for the message, and warns if it may be lost.
 * - `optional`: It waits, but doesn't warn, because no client misses a packet without it.
 * - `control`: It does neither. The message changes the list of servers.
 */
export type MessageImportance = 'packet' | 'optional' | 'control'

/**
 * Another peer with Socket.IO servers, and the messages from and to it. A message is kept until the peer acknowledges
 * it, and sent again after a lost connection.
 */
export class RemotePeer {
  readonly name: string
  /** 0 while it is unknown. */
  incarnation = 0
  isAlive = false
  /** When it failed, by the clock of this peer; Infinity while it is alive. */
  failedAt = Infinity
  /** Groups of its servers, by uid. */
  readonly servers = new Map<string, string>()
  /** How many of them each Socket.IO cluster has. */
  readonly clusters = new Map<string, number>()
  /** The uids of closed servers of this peer that the other lists for now. */
  readonly reannouncedUids = new Set<string>()
  /** Whether the list of its servers has arrived. */
  hasServerList = false
  readonly #port: PeerPort
  readonly #deliver: (message: Buffer) => void
  readonly #outbox: SendBuffer
  #assembler: MessageAssembler
  /** Whether messages are kept. */
  #isOpen = false
  /** Whether the peer has acknowledged parts since its stream began. */
  #isStreamAcked = false
  /** Whether parts have arrived that are not acknowledged. */
  #needsAck = false
  /** Whether the connection takes no more for now. */
  #isCongested = false
  /** The oldest part at the latest check. It is overdue if the next check finds it again. */
  #oldestAtLastCheck = 0
  /** The numbers of the last part that carries a packet, and of the last part that a shutdown waits for. */
  #lastPacketSequence = 0
  #lastAwaitedSequence = 0

  /** @param firstNumber of the parts for this peer; above all that it may have received */
  constructor(name: string, port: PeerPort, firstSequence: number, deliver: (message: Buffer) => void) {
    this.name = name
    this.#port = port
    this.#deliver = deliver
    this.#outbox = new SendBuffer({ maxBytes: maxUnackedBytes, first: firstSequence })
    this.#assembler = new MessageAssembler(maxMessageBytes, deliver)
  }

  /** Number of the next part for this peer. */
  get nextSequence(): number {
    return this.#outbox.end
  }

  /** Whether messages are kept for this peer. If not, the next one must be a {@link RemotePeer.start}. */
  get isOpen(): boolean {
    return this.#isOpen
  }

  /** Whether a volatile message can go out at once. */
  get isReady(): boolean {
    return this.isAlive && this.#isOpen && !this.#isCongested
  }

  /** Whether packets are not acknowledged. */
  get hasUnackedPackets(): boolean {
    return this.#lastPacketSequence >= this.#outbox.first
  }

  /** Whether a shutdown has to wait for an acknowledgment. */
  get blocksShutdown(): boolean {
    return this.isAlive && this.#lastAwaitedSequence >= this.#outbox.first
  }

  /**
   * Whether the peer gets the messages of a Socket.IO cluster. It gets those of all namespaces, because the notice of a
   * new one may still be on its way.
   */
  isInCluster(cluster: string): boolean {
    return this.hasServerList ? this.clusters.has(cluster) : this.isAlive
  }

  /** Begins anew with this message. Earlier ones that have not arrived are dropped. */
  start(message: Uint8Array): void {
    this.close()
    this.#outbox.addShared(splitIntoParts(message, 'start'))
    this.#isOpen = true
    this.#isStreamAcked = false
  }

  /** Drops the messages, and takes none until the next start. */
  close(): void {
    this.#outbox.takeAll()
    this.reannouncedUids.clear()
    this.#isCongested = false
    this.#isOpen = false
  }

  /** Adds a message, to be sent by {@link RemotePeer.flush}. Returns false when too many are not acknowledged. */
  add(parts: readonly Uint8Array[], importance: MessageImportance = 'packet'): boolean {
    if (!this.#isOpen) return true
    if (!this.#outbox.addShared(parts)) return false
    if (importance === 'packet') this.#lastPacketSequence = this.#outbox.end - 1
    if (importance !== 'control') this.#lastAwaitedSequence = this.#outbox.end - 1
    return true
  }

  /** Sends the waiting parts, as far as the connection takes them. */
  flush(): void {
    this.#write(highWaterBytes)
  }

  /** Sends the waiting parts without back pressure, before a stop. Returns false if packets may not get out. */
  flushFinal(): boolean {
    this.#isCongested = false
    this.#write(finalFlushBacklogBytes)
    this.sendAck()
    // A stopped peer gives its connections a second, and does not learn whether that was enough.
    return !this.hasUnackedPackets || (this.isAlive && this.#port.backlog(this.name) <= highWaterBytes)
  }

  /** Resolves when the peer has acknowledged the present packets or has failed, after `ms` at most. */
  async waitForDelivery(ms: number): Promise<void> {
    if (this.blocksShutdown) await this.#outbox.flushed(this.#port.clock, ms)
  }

  /** The peer has failed or left. */
  markStopped(): void {
    this.isAlive = false
    this.failedAt = this.#port.clock.now()
    this.#outbox.releaseWaiters()
  }

  /** The connection has room again. */
  handleDrain(): void {
    this.#isCongested = false
    this.flush()
  }

  /** The connection was lost or replaced. */
  resend(): void {
    this.#outbox.rewind()
    this.handleDrain()
  }

  /** Sends again what should have arrived long ago. Returns whether parts are not acknowledged. */
  resendIfOverdue(): boolean {
    const { first, isEmpty } = this.#outbox
    const isOverdue = !isEmpty && this.#oldestAtLastCheck === first
    this.#oldestAtLastCheck = isEmpty ? 0 : first
    if (isOverdue && this.#port.backlog(this.name) === 0) this.resend()
    return !isEmpty
  }

  /** A later incarnation knows nothing of the earlier one's messages. */
  resetForIncarnation(incarnation: number): void {
    this.incarnation = incarnation
    this.hasServerList = false
    this.#assembler = new MessageAssembler(maxMessageBytes, this.#deliver)
    this.close()
  }

  /**
   * Takes the acknowledgement of a frame, before its parts. Closes if the peer has forgotten this one: then it begins a
   * new stream, and acknowledges nothing. Late frames of a replaced connection acknowledge nothing either.
   */
  acknowledged({ acknowledged, first }: FrameHeader, frame: Buffer): void {
    const isNewStream = startsStream(frame) && first > this.#assembler.received
    if (acknowledged > 0) {
      this.#outbox.acknowledgeThrough(acknowledged)
      this.#isStreamAcked ||= isNewStream || this.#assembler.received > 0
    } else if (isNewStream && this.#isStreamAcked) {
      this.close()
    }
  }

  /** Takes the parts of a frame. Returns false when it is malformed. */
  receive(header: FrameHeader, frame: Buffer): boolean {
    this.#needsAck ||= frame.length > frameHeaderBytes
    return this.#assembler.addFrame(header.first, frame)
  }

  /** Acknowledges what has arrived, unless a frame has done so. */
  sendAck(): void {
    if (this.#needsAck && this.isAlive) this.#send(0, [])
  }

  #write(maxBacklogBytes: number): void {
    while (this.isAlive && this.#outbox.hasUnsent && !this.#isCongested) {
      const first = this.#outbox.firstUnsent
      this.#isCongested = this.#send(first, this.#outbox.nextBatch(maxFrameBytes - frameHeaderBytes)) > maxBacklogBytes
    }
  }

  #send(first: number, parts: readonly Uint8Array[]): number {
    this.#needsAck = false
    const { incarnation: sender } = this.#port
    const header = writeHeader({ sender, receiver: this.incarnation, acknowledged: this.#assembler.received, first })
    return this.#port.send(this.name, [header, ...parts])
  }
}
