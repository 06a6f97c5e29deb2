import { setTimeout as sleep } from 'node:timers/promises'
import { systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { SendBuffer } from '../../common/send-buffer.js'
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { reportToAll } from '../../common/warnings.js'
import { SocketFolder } from '../folder.js'
import { socketPath } from '../names.js'
import { ServerConnection } from '../server/server-connection.js'
import { Tally } from '../server/tally.js'

const log = createDebug('telepathine:netcluster')

/** Pause before the next attempt to connect. Doubles with each failure, up to the maximum. */
const retryMsMin = 20
const retryMsMax = 250
/**
 * How long messages wait after a reconnection. The other agents reconnect within their longest pause, and would miss
 * messages that are sent earlier.
 */
const regroupMs = 2 * retryMsMax
/** A server that is away for longer is not just restarting. */
const absentMs = 3_000
/** Most unacknowledged bytes. They are in doubt if the server dies. */
const windowBytes = 1024 * 1024
/** Backlog from which the sender should pause, in bytes. */
const highWaterBytes = 1024 * 1024
/** How long `close` waits for acknowledgements. */
const closeMs = 2_000

/** Handles the events of a {@link PersistentConnection}. */
export interface PersistentConnectionHandlers {
  /** A connection is established, with this id. */
  connected(uuid: string): void
  /** A message arrived. */
  message(frame: Uint8Array): void
  /** The connection is closed. */
  disconnected(): void
  /** These messages may not have been delivered. */
  undelivered(frames: readonly Uint8Array[]): void
  /** The server dropped this number of messages, because this agent was too slow. */
  missed(messages: number): void
  /** The backlog is small again. */
  drained(): void
}

/** An agent's connection to a channel, which reconnects until it is closed. */
export class PersistentConnection {
  readonly channel: string
  readonly #socketdir: string | undefined
  readonly #handlers: PersistentConnectionHandlers
  readonly #buffer: SendBuffer
  readonly #bufferBytesMax: number
  /** Ends the attempts to connect. */
  readonly #ending = new AbortController()
  #connection: ServerConnection | undefined
  #hasConnected = false
  /** Whether `close` was called. Waiting messages are still sent, but none is received. */
  #isClosing = false
  /** Whether `connected` was reported for the present connection. */
  #isAnnounced = false
  /** Whether the server has announced its stop on the present connection. */
  #isServerClosing = false
  /** Messages of the present connection that arrived or were reported as missed. */
  #counted = 0
  /** Whether `send` has returned false, and no `drained` has followed. */
  #owesDrain = false
  #isFlushScheduled = false
  /** Whether messages wait for the other agents to reconnect. */
  #isRegrouping = false
  #regroupTimer: NodeJS.Timeout | undefined

  constructor(
    channel: string,
    socketdir: string | undefined,
    bufferBytesMax: number,
    handlers: PersistentConnectionHandlers,
  ) {
    this.channel = channel
    this.#socketdir = socketdir
    this.#buffer = new SendBuffer({ bytesMax: bufferBytesMax })
    this.#bufferBytesMax = bufferBytesMax
    this.#handlers = handlers
  }

  /** The server's id for the connection, or undefined. */
  get uuid(): string | undefined {
    return this.#connection?.uuid
  }

  /** Connects; see {@link ServerConnection.open} for errors. */
  async open(): Promise<void> {
    await new SocketFolder(this.#socketdir).verify()
    const path = socketPath(this.#socketdir, this.channel)
    this.#counted = 0
    this.#isServerClosing = false
    this.#connection = await ServerConnection.open(
      path,
      this.channel,
      {
        message: (frame) => {
          this.#counted++
          if (!this.#isClosing) this.#handlers.message(frame)
        },
        acknowledged: (messages) => this.#acknowledged(messages),
        missed: (messages) => this.#missed(messages),
        closing: () => (this.#isServerClosing = true),
        closed: () => this.#closed(),
      },
      this.#ending.signal,
    )
    if (this.#ending.signal.aborted) return this.#connection.destroy()
    this.#hasConnected = true
    this.#isAnnounced = !this.#isClosing
    if (this.#isAnnounced) this.#handlers.connected(this.#connection.uuid)
    this.#flush()
  }

  /**
   * Sends a message, or buffers it until the agent is connected. Returns false if the backlog is large.
   * @throws TelepathineError `ERR_OVERLOAD`
   */
  send(frame: BorrowedBytes): boolean {
    if (!this.#buffer.add(frame)) {
      const waiting = `${this.#buffer.size} messages (${this.#buffer.bytes} bytes) are waiting for the server`
      throw new TelepathineError('ERR_OVERLOAD', `${waiting}, and the limit is ${this.#bufferBytesMax} bytes`)
    }
    if (!this.#isFlushScheduled) {
      this.#isFlushScheduled = true
      queueMicrotask(() => {
        this.#isFlushScheduled = false
        this.#flush()
      })
    }
    this.#owesDrain ||= !this.#hasRoom
    return this.#hasRoom
  }

  /**
   * Closes the connection when all messages are acknowledged, after 2 s at most. A lost connection is still restored
   * during that time, but a first attempt is cancelled. No more messages are received.
   */
  async close(): Promise<void> {
    this.#isClosing = true
    if (this.#hasConnected && !this.#buffer.isEmpty) await this.#buffer.flushed(systemClock, closeMs)
    this.#ending.abort()
    clearTimeout(this.#regroupTimer)
    this.#connection?.destroy()
    this.#reportUndelivered(this.#buffer.takeAll())
  }

  get #hasRoom(): boolean {
    return this.#buffer.bytes <= Math.min(highWaterBytes, this.#bufferBytesMax / 2)
  }

  #flush(): void {
    const connection = this.#connection
    if (connection === undefined || connection.busy || this.#isRegrouping) return
    const frames = this.#buffer.nextBatch(windowBytes, windowBytes)
    if (frames.length > 0) connection.write(frames, () => this.#flush())
  }

  #acknowledged(messages: number): void {
    this.#buffer.acknowledge(messages)
    this.#flush()
    this.#reportRoom()
  }

  #missed(messages: number): void {
    this.#counted += messages
    if (messages > 0 && !this.#isClosing) this.#handlers.missed(messages)
  }

  #closed(): void {
    const due = new Tally(this.#socketdir, this.#connection?.uuid ?? '').take()
    this.#connection = undefined
    this.#isRegrouping = true
    clearTimeout(this.#regroupTimer)
    if (this.#isServerClosing) this.#buffer.rewind()
    const inDoubt = this.#buffer.takeSent()
    this.#missed(Math.max(0, due - this.#counted))
    if (this.#isAnnounced) this.#handlers.disconnected()
    this.#isAnnounced = false
    this.#reportUndelivered(inDoubt)
    this.#reportRoom()
    void this.#reconnect()
  }

  #reportRoom(): void {
    if (!this.#owesDrain || !this.#hasRoom || this.#ending.signal.aborted) return
    this.#owesDrain = false
    this.#handlers.drained()
  }

  /** Reports frames instead of resending them, because an unacknowledged message may have been delivered. */
  #reportUndelivered(frames: readonly Uint8Array[]): void {
    if (frames.length > 0) this.#handlers.undelivered(frames)
  }

  async #reconnect(): Promise<void> {
    const { signal } = this.#ending
    let reportAt = systemClock.now() + absentMs
    for (let pauseMs = retryMsMin; !signal.aborted; pauseMs = Math.min(retryMsMax, 2 * pauseMs)) {
      await sleep(pauseMs * (0.75 + Math.random() / 4), undefined, { signal }).catch(() => undefined)
      if (signal.aborted) return
      try {
        await this.open()
        this.#regroupTimer = setTimeout(() => {
          this.#isRegrouping = false
          this.#flush()
        }, regroupMs).unref()
        return
      } catch (error) {
        log('%s', error)
        if (signal.aborted || systemClock.now() < reportAt) continue
        reportAt = Infinity
        reportToAll({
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
