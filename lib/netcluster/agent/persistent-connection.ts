import { setTimeout as sleep } from 'node:timers/promises'
import { systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { SendBuffer } from '../../common/send-buffer.js'
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { reportToAllPeers } from '../../common/warnings.js'
import { SocketDirectory } from '../socket-directory.js'
import { socketPath } from '../names.js'
import { ServerConnection } from '../server/server-connection.js'
import { MessageCountFile } from '../server/message-count-file.js'

const log = createDebug('telepathine:netcluster')

/** The reconnect delay starts at `minRetryDelayMs`, and doubles with each failure up to `maxRetryDelayMs`. */
const minRetryDelayMs = 20
const maxRetryDelayMs = 250
/**
 * How long outgoing messages are held after a reconnect. Other agents can take up to their maximum retry delay to
 * reconnect, and would miss anything sent before then.
 */
const postReconnectSendDelayMs = 2 * maxRetryDelayMs
/** How long the server can be down before the agent reports a warning. A shorter outage might just be a restart. */
const serverDownWarningDelayMs = 3_000
/**
 * Maximum number of bytes sent to the server but not yet acknowledged. If the server dies, there is no way to know
 * whether they were delivered.
 */
const maxUnackedBytes = 1024 * 1024
/**
 * The backlog size, in bytes, above which the sender should pause. Half of `maxBufferBytes` is used instead if that is
 * lower.
 */
const highWaterBytes = 1024 * 1024
/** How long `close` waits for acknowledgments. */
const closeTimeoutMs = 2_000

/** Handles the events of a {@link PersistentConnection}. */
export interface PersistentConnectionHandlers {
  /** Called with the connection's ID once it has been established. */
  onConnect(uuid: string): void
  /** Called for each incoming message. */
  onMessage(frame: Uint8Array): void
  /** Called when the connection has closed. */
  onDisconnect(): void
  /** Called with messages that might not have been delivered. */
  onUndelivered(frames: readonly Uint8Array[]): void
  /** Called with the number of messages that the server dropped because this agent was too slow. */
  onMissed(messages: number): void
  /** Called when the backlog is small enough to resume sending. */
  onDrain(): void
}

/** An agent's connection to a channel. It reconnects automatically until it is closed. */
export class PersistentConnection {
  readonly channel: string
  readonly #socketdir: string | undefined
  readonly #handlers: PersistentConnectionHandlers
  readonly #buffer: SendBuffer
  readonly #maxBufferBytes: number
  /** Aborts any connection attempts. */
  readonly #connectController = new AbortController()
  #connection: ServerConnection | undefined
  #hasConnected = false
  /** Whether `close` has been called. Buffered messages are still sent, but incoming ones are ignored. */
  #isClosing = false
  /** Whether the `onConnect` handler has been called for the current connection. */
  #isConnectReported = false
  /** Whether the server has announced on the current connection that it is shutting down. */
  #isServerClosing = false
  /** The number of messages on the current connection that either arrived or were reported as missed. */
  #receivedOrMissedCount = 0
  /** Whether `send` has returned false and the `onDrain` handler hasn't been called since. */
  #needsDrain = false
  #isFlushScheduled = false
  /** Whether outgoing messages are being held so that other agents can reconnect. */
  #isSendingPaused = false
  #resumeSendingTimer: NodeJS.Timeout | undefined

  constructor(
    channel: string,
    socketdir: string | undefined,
    maxBufferBytes: number,
    handlers: PersistentConnectionHandlers,
  ) {
    this.channel = channel
    this.#socketdir = socketdir
    this.#buffer = new SendBuffer({ maxBytes: maxBufferBytes })
    this.#maxBufferBytes = maxBufferBytes
    this.#handlers = handlers
  }

  /** The connection's server-assigned ID, or undefined while disconnected. */
  get uuid(): string | undefined {
    return this.#connection?.uuid
  }

  /** Connects to the server. See {@link ServerConnection.open} for the possible errors. */
  async open(): Promise<void> {
    await new SocketDirectory(this.#socketdir).verify()
    const path = socketPath(this.#socketdir, this.channel)
    this.#receivedOrMissedCount = 0
    this.#isServerClosing = false
    this.#connection = await ServerConnection.open(
      path,
      this.channel,
      {
        onMessage: (frame) => {
          this.#receivedOrMissedCount++
          if (!this.#isClosing) this.#handlers.onMessage(frame)
        },
        onAcknowledged: (messages) => this.#handleAcknowledged(messages),
        onMissed: (messages) => this.#handleMissed(messages),
        onServerClosing: () => (this.#isServerClosing = true),
        onClose: () => this.#handleClose(),
      },
      this.#connectController.signal,
    )
    if (this.#connectController.signal.aborted) return this.#connection.destroy()
    this.#hasConnected = true
    this.#isConnectReported = !this.#isClosing
    if (this.#isConnectReported) this.#handlers.onConnect(this.#connection.uuid)
    this.#flush()
  }

  /**
   * Sends a message, or buffers it until the agent is connected. Returns false if the backlog is large.
   * @throws TelepathineError `ERR_OVERLOAD`
   */
  send(frame: BorrowedBytes): boolean {
    if (!this.#buffer.add(frame)) {
      const waiting = `${this.#buffer.size} messages (${this.#buffer.bytes} bytes) are waiting for the server`
      throw new TelepathineError('ERR_OVERLOAD', `${waiting}, and the limit is ${this.#maxBufferBytes} bytes`)
    }
    if (!this.#isFlushScheduled) {
      this.#isFlushScheduled = true
      queueMicrotask(() => {
        this.#isFlushScheduled = false
        this.#flush()
      })
    }
    this.#needsDrain ||= !this.#isBelowHighWaterMark
    return this.#isBelowHighWaterMark
  }

  /**
   * Closes the connection once all messages have been acknowledged, or after 2 s. If the connection drops during that
   * time, it still reconnects, but a pending initial connection attempt is cancelled. Incoming messages are ignored
   * from now on.
   */
  async close(): Promise<void> {
    this.#isClosing = true
    if (this.#hasConnected && !this.#buffer.isEmpty) await this.#buffer.flushed(systemClock, closeTimeoutMs)
    this.#connectController.abort()
    clearTimeout(this.#resumeSendingTimer)
    this.#connection?.destroy()
    this.#reportUndelivered(this.#buffer.takeAll())
  }

  get #isBelowHighWaterMark(): boolean {
    return this.#buffer.bytes <= Math.min(highWaterBytes, this.#maxBufferBytes / 2)
  }

  #flush(): void {
    const connection = this.#connection
    if (connection === undefined || connection.isWriting || this.#isSendingPaused) return
    const frames = this.#buffer.nextBatch(maxUnackedBytes, maxUnackedBytes)
    if (frames.length > 0) connection.write(frames, () => this.#flush())
  }

  #handleAcknowledged(messages: number): void {
    this.#buffer.acknowledge(messages)
    this.#flush()
    this.#emitDrainIfNeeded()
  }

  #handleMissed(messages: number): void {
    this.#receivedOrMissedCount += messages
    if (messages > 0 && !this.#isClosing) this.#handlers.onMissed(messages)
  }

  #handleClose(): void {
    const expectedTotal = new MessageCountFile(this.#socketdir, this.#connection?.uuid ?? '').readAndDelete()
    this.#connection = undefined
    this.#isSendingPaused = true
    clearTimeout(this.#resumeSendingTimer)
    if (this.#isServerClosing) this.#buffer.rewind()
    const unacknowledged = this.#buffer.takeSent()
    this.#handleMissed(Math.max(0, expectedTotal - this.#receivedOrMissedCount))
    if (this.#isConnectReported) this.#handlers.onDisconnect()
    this.#isConnectReported = false
    this.#reportUndelivered(unacknowledged)
    this.#emitDrainIfNeeded()
    void this.#reconnect()
  }

  #emitDrainIfNeeded(): void {
    if (!this.#needsDrain || !this.#isBelowHighWaterMark || this.#connectController.signal.aborted) return
    this.#needsDrain = false
    this.#handlers.onDrain()
  }

  /**
   * Reports frames as undelivered. They aren't resent, because an unacknowledged message may already have been
   * delivered.
   */
  #reportUndelivered(frames: readonly Uint8Array[]): void {
    if (frames.length > 0) this.#handlers.onUndelivered(frames)
  }

  async #reconnect(): Promise<void> {
    const { signal } = this.#connectController
    let reportAt = systemClock.now() + serverDownWarningDelayMs
    for (let delayMs = minRetryDelayMs; !signal.aborted; delayMs = Math.min(maxRetryDelayMs, 2 * delayMs)) {
      await sleep(delayMs * (0.75 + Math.random() / 4), undefined, { signal }).catch(() => undefined)
      if (signal.aborted) return
      try {
        await this.open()
        this.#resumeSendingTimer = setTimeout(() => {
          this.#isSendingPaused = false
          this.#flush()
        }, postReconnectSendDelayMs).unref()
        return
      } catch (error) {
        log('%s', error)
        if (signal.aborted || systemClock.now() < reportAt) continue
        reportAt = Infinity
        reportToAllPeers({
          code: 'ERR_PEER_LOST',
          subject: `netcluster ${this.channel} ${Date.now()}`,
          cause: `an agent on channel ${this.channel} has no server, so its messages are being buffered`,
          detail: (error as Error).message,
          remedy: 'start ncserver with this channel',
        })
      }
    }
  }
}
