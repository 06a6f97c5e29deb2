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

/** Version of the protocol between agents and servers. */
export const protocol = 1
/** Time to receive the hello of an agent. */
const helloTimeoutMs = 5_000
/** Unacknowledged bytes of an agent above which no more is read from it. */
const windowBytes = 1024 * 1024
/** An agent that reads nothing for this time is stalled, and no longer slows down others. */
const stallTimeoutMs = 1_000
/** Largest backlog of a stalled agent. It misses messages beyond that, and receives their number. */
const maxBacklogBytes = 16 * 1024 * 1024

/** Handles the events of an {@link AgentConnection}. */
export interface AgentConnectionHandlers {
  /** The agent sent a valid hello. */
  joined(agent: AgentConnection): void
  /** Messages arrived, in the order in which they were emitted. */
  received(agent: AgentConnection, messages: readonly Uint8Array[]): void
  /** The connection is closed. */
  left(agent: AgentConnection): void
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
  /** The messages that it carries or reports as missed. */
  readonly messages: number
}

/**
 * The server's side of the connection to an agent.
 *
 * Every batch of messages that an agent sends is acknowledged once all receivers have taken it. That gives back
 * pressure: while too much is unacknowledged, nothing more is read from the agent. It also tells the agent which
 * messages are in doubt if the server dies. A stalled receiver is not waited for; it gets a bounded backlog instead.
 * A {@link Tally} lets it count the messages of that backlog if the server ends first.
 */
export class AgentConnection implements BatchTarget {
  readonly uuid = randomUUID()
  readonly channel: string
  /** Resolves when the connection is closed, and its tally is removed or left for the agent. */
  readonly closed: Promise<void>
  readonly #socket: Socket
  readonly #handlers: AgentConnectionHandlers
  readonly #decoder = new FrameDecoder(maxFrameBytes, (frame) => this.#receive(frame))
  readonly #since = new Date()
  readonly #socketdir: string | undefined
  /** Undefined for an agent of a release that does not read it. */
  #countFile: MessageCountFile | undefined
  #pid = 0
  #hasJoined = false
  #protocolError: string | undefined
  /** Before the hello it limits the time for it, afterwards it detects a stall. */
  #timer: NodeJS.Timeout
  /** Messages from the bytes being decoded. */
  #messages: Uint8Array[] = []
  #received = 0
  #sent = 0
  #missed = 0
  /** Messages for the agent: sent, missed, and responses. */
  #totalMessages = 0
  /** Those of them that the system has not taken, neither as a message nor in a number of missed ones. */
  #unflushedMessages = 0
  /** Writes that the system has not taken yet. */
  readonly #pendingWrites: PendingWrite[] = []
  #backlogBytes = 0
  #isStalled = false
  /** Missed messages that were not reported to the agent yet. */
  #unreportedMisses = 0
  /** Bytes from the agent that receivers have not taken. */
  #unacknowledgedBytes = 0
  /** The batches of the agent that are not counted as delivered, the oldest first. */
  readonly #unacknowledgedBatches: { readonly messages: number; isDelivered: boolean }[] = []
  /** Delivered messages for which the acknowledgement is still to be sent. */
  #deliveredMessages = 0
  #isAcknowledging = false
  /** Whether the server stops, and takes no more messages. */
  #isEnding = false

  constructor(socket: Socket, channel: string, socketdir: string | undefined, handlers: AgentConnectionHandlers) {
    this.#socketdir = socketdir
    this.#socket = socket
    this.channel = channel
    this.#handlers = handlers
    this.#timer = setTimeout(() => this.destroy(), helloTimeoutMs)
    socket.on('data', (bytes: Buffer) => this.#read(bytes))
    socket.on('error', (error) => log('%s of %s: %s', this.uuid, channel, error.message))
    this.closed = new Promise((resolve) => socket.on('close', () => resolve(this.#handleClose())))
  }

  get info(): ClientInfo {
    return {
      uuid: this.uuid,
      channel: this.channel,
      pid: this.#pid,
      since: this.#since.toISOString(),
      received: this.#received,
      sent: this.#sent,
      missed: this.#missed,
      waitingBytes: this.#backlogBytes,
      stalled: this.#isStalled,
    }
  }

  /** The number of messages for the agent that it would lose if the connection ended now. */
  get unflushedMessages(): number {
    return this.#unflushedMessages
  }

  deliver(batch: MessageBatch): void {
    if (!this.#socket.writable) return
    const { buffers, bytes, messages } = batch
    if (this.#unreportedMisses > 0 || this.#backlogBytes > maxBacklogBytes) {
      this.#unreportedMisses += messages
      this.#missed += messages
    } else {
      this.#sent += messages
      const held = this.#isStalled ? undefined : batch.retain()
      this.#write(buffers, { bytes, messages, release: held && (() => held.release()) })
    }
    this.#countOutgoing(messages)
  }

  /** Sends a message to this agent alone. */
  reply(frame: Uint8Array): void {
    if (!this.#socket.writable) return
    this.#send(frame, 1)
    this.#countOutgoing(1)
  }

  /** Starts to read from the agent. */
  resume(): void {
    this.#socket.resume()
  }

  /** Takes no more messages. Closes the connection when those taken are acknowledged, and all is written. */
  end(): void {
    this.#isEnding = true
    if (!this.#hasJoined) return this.destroy()
    this.#socket.resume()
    this.#endIfSettled()
  }

  destroy(): void {
    if (this.#unflushedMessages > 0) this.#countFile?.write(this.#totalMessages)
    this.#countFile?.close({ isNeeded: this.#unflushedMessages > 0 })
    this.#socket.destroy()
  }

  #countOutgoing(messages: number): void {
    this.#totalMessages += messages
    this.#unflushedMessages += messages
    if (this.#socket.writableLength > 0 || this.#unreportedMisses > 0) this.#countFile?.write(this.#totalMessages)
  }

  /** Disconnects an agent that sends requests but never reads the answers. */
  #send(frame: Uint8Array, messages = 0, release?: () => void): void {
    if (this.#backlogBytes > 2 * maxBacklogBytes) return this.destroy()
    this.#write(encodeFrames([frame]), { bytes: frame.length, messages, release })
  }

  #endIfSettled(): void {
    if (!this.#isEnding || this.#unacknowledgedBatches.length > 0 || !this.#socket.writable) return
    this.#reportMisses()
    if (this.#deliveredMessages > 0) this.#send(encodeCount(frameKinds.acknowledged, this.#deliveredMessages))
    this.#deliveredMessages = 0
    this.#send(Uint8Array.of(frameKinds.closing))
    this.#socket.end()
  }

  #read(bytes: Buffer): void {
    if (this.#isEnding) return
    const protocolError = this.#decoder.push(bytes) ?? this.#protocolError
    if (protocolError !== undefined) {
      log('%s of %s is disconnected: %s', this.uuid, this.channel, protocolError)
      return this.destroy()
    }
    const messages = this.#messages
    if (messages.length === 0) return
    this.#messages = []
    this.#received += messages.length
    this.#handlers.received(this, messages)
  }

  /** Counts messages as unacknowledged, and returns the function to call when all receivers have taken them. */
  track(messages: readonly Uint8Array[]): () => void {
    const bytes = messages.reduce((sum, message) => sum + message.length, 0)
    this.#unacknowledgedBytes += bytes
    if (this.#unacknowledgedBytes > windowBytes) this.#socket.pause()
    const batch = { messages: messages.length, isDelivered: false }
    this.#unacknowledgedBatches.push(batch)
    return () => {
      this.#unacknowledgedBytes -= bytes
      if (this.#unacknowledgedBytes <= windowBytes / 2) this.#socket.resume()
      batch.isDelivered = true
      // An acknowledgement counts from the oldest message, and a later batch may have had faster receivers.
      while (this.#unacknowledgedBatches[0]?.isDelivered === true)
        this.#deliveredMessages += this.#unacknowledgedBatches.shift()!.messages
      this.#endIfSettled()
      if (this.#isAcknowledging) return
      this.#isAcknowledging = true
      setImmediate(() => this.#acknowledge())
    }
  }

  /** Acknowledges all delivered messages with a single count, and repeats that once the count is written. */
  #acknowledge(): void {
    const count = this.#deliveredMessages
    this.#isAcknowledging = count > 0 && this.#socket.writable
    if (!this.#isAcknowledging) return
    this.#deliveredMessages = 0
    this.#send(encodeCount(frameKinds.acknowledged, count), 0, () => this.#acknowledge())
  }

  #receive(frame: Uint8Array): void {
    if (!this.#hasJoined) return this.#join(frame)
    const parts = parseMessageOffsets(frame)
    if (parts === undefined) this.#protocolError = 'not a message'
    else if (readChannel(frame, parts.channelEnd) !== this.channel)
      this.#protocolError = 'a message for a different channel'
    else this.#messages.push(frame)
  }

  #join(frame: Uint8Array): void {
    const hello = decodeHandshake(frameKinds.hello, frame)
    if (hello === undefined || hello['protocol'] !== protocol || hello['channel'] !== this.channel) {
      this.#protocolError = 'no hello for this protocol and channel'
      return
    }
    this.#hasJoined = true
    this.#pid = typeof hello['pid'] === 'number' ? hello['pid'] : 0
    if (hello['readsTally'] === true) this.#countFile = new MessageCountFile(this.#socketdir, this.uuid)
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#markStalled(), stallTimeoutMs)
    this.#send(encodeHandshake(frameKinds.welcome, { protocol, uuid: this.uuid }))
    this.#handlers.joined(this)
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
    this.#reportMisses()
  }

  #reportMisses(): void {
    const misses = this.#unreportedMisses
    if (misses === 0 || !this.#socket.writable) return
    this.#unreportedMisses = 0
    this.#send(encodeCount(frameKinds.missed, misses), misses)
  }

  /** Releases all pending batches, so that their senders no longer wait for this agent. */
  #markStalled(): void {
    if (this.#pendingWrites.length === 0 || this.#socket.destroyed) return
    this.#isStalled = true
    log('%s of %s is stalled', this.uuid, this.channel)
    this.#releaseAll()
  }

  #releaseAll(): void {
    for (const write of this.#pendingWrites) {
      const { release } = write
      write.release = undefined
      release?.()
    }
  }

  #handleClose(): void {
    clearTimeout(this.#timer)
    this.#countFile?.close({ isNeeded: false })
    this.#releaseAll()
    this.#handlers.left(this)
  }
}
