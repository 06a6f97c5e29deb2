import { randomUUID } from 'node:crypto'
import type { Socket } from 'node:net'
import { createDebug } from '../../common/debug.js'
import { FrameDecoder } from '../../net/tcp/frame.js'
import { type BatchTarget, encodeFrames, type MessageBatch } from '../server/message-batch.js'
import {
  readChannel,
  decodeHandshake,
  encodeCount,
  encodeHandshake,
  maxFrameBytes,
  frameKinds,
  parseMessageOffsets,
} from '../packet.js'
import { MessageCountFile } from '../server/message-count-file.js'

const log = createDebug('telepathine:netcluster')

/** The version of the protocol between agents and servers. */
export const protocol = 1
/** How long to wait for an agent's `hello` frame after it connects. */
const helloTimeoutMs = 5_000
/**
 * The server stops reading from an agent once more than this many bytes from that agent are unacknowledged. It resumes
 * when the number falls to half of this limit.
 */
const maxUnackedBytes = 1024 * 1024
/** An agent that reads nothing for this long is considered stalled, and no longer applies backpressure to others. */
const stallTimeoutMs = 1_000
/**
 * Maximum number of bytes to buffer for a stalled agent. Additional messages are dropped, and the agent is told how
 * many it missed.
 */
const maxBacklogBytes = 16 * 1024 * 1024

/** Handles the events of an {@link AgentConnection}. */
export interface AgentConnectionHandlers {
  /** Called when the agent has sent a valid `hello` frame. */
  onJoin(agent: AgentConnection): void
  /** Called with messages from the agent, in the order in which they were emitted. */
  onMessages(agent: AgentConnection, messages: readonly Uint8Array[]): void
  /** Called when the connection has closed. */
  onClose(agent: AgentConnection): void
}

/** Details about a connected agent, sent in response to a `showclient` request. */
export interface ClientInfo {
  /** The ID that the server assigned to the connection. */
  readonly uuid: string
  /** The channel that the agent is connected to. */
  readonly channel: string
  /** The agent's process ID. */
  readonly pid: number
  /** When the agent connected, as an ISO 8601 timestamp. */
  readonly since: string
  /** The number of messages received from the agent. */
  readonly received: number
  /** The number of messages sent to the agent. */
  readonly sent: number
  /** The number of messages that the agent missed because it was too slow. */
  readonly missed: number
  /** The number of bytes waiting to be sent to the agent. */
  readonly waitingBytes: number
  /** Whether the agent has stopped reading messages. A stalled agent doesn't slow down other agents. */
  readonly stalled: boolean
}

interface PendingWrite {
  release: (() => void) | undefined
  readonly bytes: number
  /**
   * The number of messages in this write or, for a `missed` frame, the number of messages that it reports as missed.
   */
  readonly messages: number
}

/**
 * The server's side of a connection to an agent.
 *
 * Each batch of messages from an agent is acknowledged once all receivers have accepted it. This provides backpressure,
 * because the server stops reading from an agent that has too much unacknowledged data. It also tells the agent which
 * messages may have been lost if the server dies.
 *
 * The server doesn't wait for a stalled receiver, but buffers a bounded backlog for it. A {@link MessageCountFile} lets
 * that agent count the messages it lost if the server exits first.
 */
export class AgentConnection implements BatchTarget {
  readonly uuid = randomUUID()
  readonly channel: string
  /**
   * Resolves once the connection has closed, and its {@link MessageCountFile} has been either deleted or left for the
   * agent to read.
   */
  readonly closed: Promise<void>
  readonly #socket: Socket
  readonly #handlers: AgentConnectionHandlers
  readonly #decoder = new FrameDecoder(maxFrameBytes, (frame) => this.#handleFrame(frame))
  readonly #connectedAt = new Date()
  /** The file from which the agent can work out how many messages it missed if the server dies. */
  readonly #countFile: MessageCountFile
  #pid = 0
  #hasJoined = false
  #protocolError: string | undefined
  /**
   * During the handshake, the timeout for the agent's `hello` frame. Afterwards, the timer that detects a stalled
   * agent.
   */
  #timer: NodeJS.Timeout
  /** The messages decoded so far from the current chunk of input. */
  #decodedMessages: Uint8Array[] = []
  #receivedCount = 0
  #sentCount = 0
  #missedCount = 0
  /** The total number of messages addressed to the agent, including missed messages and responses. */
  #totalMessages = 0
  /**
   * The number of messages for the agent that haven't been flushed to the operating system. A dropped message is
   * included until the `missed` frame that reports it has been flushed.
   */
  #unflushedMessages = 0
  /** Writes that haven't been flushed to the operating system yet. */
  readonly #pendingWrites: PendingWrite[] = []
  #backlogBytes = 0
  #isStalled = false
  /** The number of missed messages that haven't been reported to the agent yet. */
  #unreportedMissedCount = 0
  /** The number of bytes from the agent that receivers haven't accepted yet. */
  #unacknowledgedBytes = 0
  /** The batches received from the agent that can't be acknowledged yet, oldest first. */
  readonly #unacknowledgedBatches: { readonly messages: number; isDelivered: boolean }[] = []
  /** The number of delivered messages that still need to be acknowledged. */
  #pendingAckCount = 0
  #isAcknowledging = false
  /** Whether the server is shutting down and no longer accepts messages. */
  #isClosing = false

  constructor(socket: Socket, channel: string, socketdir: string | undefined, handlers: AgentConnectionHandlers) {
    this.#countFile = new MessageCountFile(socketdir, this.uuid)
    this.#socket = socket
    this.channel = channel
    this.#handlers = handlers
    this.#timer = setTimeout(() => this.destroy(), helloTimeoutMs)
    socket.on('data', (bytes: Buffer) => this.#handleData(bytes))
    socket.on('error', (error) => log('%s of %s: %s', this.uuid, channel, error.message))
    this.closed = new Promise((resolve) => socket.on('close', () => resolve(this.#handleClose())))
  }

  get info(): ClientInfo {
    return {
      uuid: this.uuid,
      channel: this.channel,
      pid: this.#pid,
      since: this.#connectedAt.toISOString(),
      received: this.#receivedCount,
      sent: this.#sentCount,
      missed: this.#missedCount,
      waitingBytes: this.#backlogBytes,
      stalled: this.#isStalled,
    }
  }

  /** The number of messages that the agent would lose if the connection closed now. */
  get unflushedMessages(): number {
    return this.#unflushedMessages
  }

  deliver(batch: MessageBatch): void {
    if (!this.#socket.writable) return
    const { buffers, bytes, messages } = batch
    if (this.#unreportedMissedCount > 0 || this.#backlogBytes > maxBacklogBytes) {
      this.#unreportedMissedCount += messages
      this.#missedCount += messages
    } else {
      this.#sentCount += messages
      const held = this.#isStalled ? undefined : batch.retain()
      this.#write(buffers, { bytes, messages, release: held && (() => held.release()) })
    }
    this.#countOutgoing(messages)
  }

  /** Sends a message to this agent only. */
  reply(frame: Uint8Array): void {
    if (!this.#socket.writable) return
    this.#send(frame, 1)
    this.#countOutgoing(1)
  }

  /** Starts reading from the agent. */
  resume(): void {
    this.#socket.resume()
  }

  /**
   * Stops accepting messages. Closes the connection once the accepted ones have been acknowledged and all output has
   * been written.
   */
  end(): void {
    this.#isClosing = true
    if (!this.#hasJoined) return this.destroy()
    this.#socket.resume()
    this.#closeIfAllDelivered()
  }

  destroy(): void {
    if (this.#unflushedMessages > 0) this.#countFile.write(this.#totalMessages)
    this.#countFile.close({ isNeeded: this.#unflushedMessages > 0 })
    this.#socket.destroy()
  }

  #countOutgoing(messages: number): void {
    this.#totalMessages += messages
    this.#unflushedMessages += messages
    if (this.#socket.writableLength > 0 || this.#unreportedMissedCount > 0) this.#countFile.write(this.#totalMessages)
  }

  /** Sends a frame, or disconnects an agent that keeps sending requests without reading the responses. */
  #send(frame: Uint8Array, messages = 0, release?: () => void): void {
    if (this.#backlogBytes > 2 * maxBacklogBytes) return this.destroy()
    this.#write(encodeFrames([frame]), { bytes: frame.length, messages, release })
  }

  #closeIfAllDelivered(): void {
    if (!this.#isClosing || this.#unacknowledgedBatches.length > 0 || !this.#socket.writable) return
    this.#reportMissedMessages()
    if (this.#pendingAckCount > 0) this.#send(encodeCount(frameKinds.acknowledged, this.#pendingAckCount))
    this.#pendingAckCount = 0
    this.#send(Uint8Array.of(frameKinds.closing))
    this.#socket.end()
  }

  #handleData(bytes: Buffer): void {
    if (this.#isClosing) return
    const protocolError = this.#decoder.push(bytes) ?? this.#protocolError
    if (protocolError !== undefined) {
      log('%s of %s is disconnected: %s', this.uuid, this.channel, protocolError)
      return this.destroy()
    }
    const messages = this.#decodedMessages
    if (messages.length === 0) return
    this.#decodedMessages = []
    this.#receivedCount += messages.length
    this.#handlers.onMessages(this, messages)
  }

  /**
   * Records messages from the agent as unacknowledged, and pauses reading if too many bytes are unacknowledged. Returns
   * a function to call once all receivers have accepted the messages.
   */
  trackUnacknowledged(messages: readonly Uint8Array[]): () => void {
    const bytes = messages.reduce((sum, message) => sum + message.length, 0)
    this.#unacknowledgedBytes += bytes
    if (this.#unacknowledgedBytes > maxUnackedBytes) this.#socket.pause()
    const batch = { messages: messages.length, isDelivered: false }
    this.#unacknowledgedBatches.push(batch)
    return () => {
      this.#unacknowledgedBytes -= bytes
      if (this.#unacknowledgedBytes <= maxUnackedBytes / 2) this.#socket.resume()
      batch.isDelivered = true
      // Acknowledgments are cumulative, so a batch that was delivered early must wait for the batches before it.
      while (this.#unacknowledgedBatches[0]?.isDelivered === true)
        this.#pendingAckCount += this.#unacknowledgedBatches.shift()!.messages
      this.#closeIfAllDelivered()
      if (this.#isAcknowledging) return
      this.#isAcknowledging = true
      setImmediate(() => this.#sendAcknowledgment())
    }
  }

  /**
   * Sends one `acknowledged` frame for all delivered messages. Once the frame has been written, this method is called
   * again for any messages delivered in the meantime.
   */
  #sendAcknowledgment(): void {
    const count = this.#pendingAckCount
    this.#isAcknowledging = count > 0 && this.#socket.writable
    if (!this.#isAcknowledging) return
    this.#pendingAckCount = 0
    this.#send(encodeCount(frameKinds.acknowledged, count), 0, () => this.#sendAcknowledgment())
  }

  #handleFrame(frame: Uint8Array): void {
    if (!this.#hasJoined) return this.#handleHello(frame)
    const parts = parseMessageOffsets(frame)
    if (parts === undefined) this.#protocolError = 'not a message'
    else if (readChannel(frame, parts.channelEnd) !== this.channel)
      this.#protocolError = 'a message for a different channel'
    else this.#decodedMessages.push(frame)
  }

  #handleHello(frame: Uint8Array): void {
    const hello = decodeHandshake(frameKinds.hello, frame)
    if (hello === undefined || hello['protocol'] !== protocol || hello['channel'] !== this.channel) {
      this.#protocolError = 'no hello for this protocol and channel'
      return
    }
    this.#hasJoined = true
    this.#pid = typeof hello['pid'] === 'number' ? hello['pid'] : 0
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#markStalled(), stallTimeoutMs)
    this.#send(encodeHandshake(frameKinds.welcome, { protocol, uuid: this.uuid }))
    this.#handlers.onJoin(this)
  }

  #write(buffers: readonly Uint8Array[], write: PendingWrite): void {
    this.#pendingWrites.push(write)
    this.#backlogBytes += write.bytes
    if (this.#pendingWrites.length === 1) this.#timer.refresh()
    this.#socket.cork()
    for (const buffer of buffers.slice(0, -1)) this.#socket.write(buffer)
    this.#socket.write(buffers.at(-1) ?? '', () => this.#handleWritten())
    this.#socket.uncork()
  }

  #handleWritten(): void {
    const written = this.#pendingWrites.shift()
    if (written === undefined) return
    this.#backlogBytes -= written.bytes
    this.#unflushedMessages -= written.messages
    written.release?.()
    if (this.#pendingWrites.length > 0) return void this.#timer.refresh()
    this.#isStalled = false
    this.#reportMissedMessages()
  }

  #reportMissedMessages(): void {
    const misses = this.#unreportedMissedCount
    if (misses === 0 || !this.#socket.writable) return
    this.#unreportedMissedCount = 0
    this.#send(encodeCount(frameKinds.missed, misses), misses)
  }

  /** Marks the agent as stalled, and releases its pending batches so that their senders no longer wait for it. */
  #markStalled(): void {
    if (this.#pendingWrites.length === 0 || this.#socket.destroyed) return
    this.#isStalled = true
    log('%s of %s is stalled', this.uuid, this.channel)
    this.#releasePendingBatches()
  }

  #releasePendingBatches(): void {
    for (const write of this.#pendingWrites) {
      const { release } = write
      write.release = undefined
      release?.()
    }
  }

  #handleClose(): void {
    clearTimeout(this.#timer)
    this.#countFile.close({ isNeeded: false })
    this.#releasePendingBatches()
    this.#handlers.onClose(this)
  }
}
