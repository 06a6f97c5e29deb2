import { Socket } from 'node:net'
import { outsideRequest } from '../../common/async/context.js'
import { redactedError } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import { redactError } from '../../common/secrets.js'
import { FrameDecoder } from '../../net/tcp/frame.js'
import { protocol } from '../agent/agent-connection.js'
import { encodeFrames } from './message-batch.js'
import { decodeCount, decodeHandshake, encodeHandshake, maxFrameBytes, frameKinds } from '../packet.js'

/** How long to wait for the server's `welcome` frame, which completes the handshake. */
const welcomeTimeoutMs = 5_000

/** Handles the events of a {@link ServerConnection}. */
export interface ServerConnectionHandlers {
  /** Called for each incoming message. */
  onMessage(frame: Uint8Array): void
  /**
   * Called when the server acknowledges that it has delivered messages from this agent. `messages` is how many,
   * starting from the oldest unacknowledged one.
   */
  onAcknowledged(messages: number): void
  /** Called with the number of messages that the server dropped because this agent was too slow. */
  onMissed(messages: number): void
  /**
   * Called when the server is shutting down. The server has acknowledged every message that it accepted, so the
   * remaining messages are safe to resend.
   */
  onServerClosing(): void
  /** Called when the connection has closed. */
  onClose(): void
}

type WriteCallback = (error?: Error | null) => void

/**
 * A socket that can still be read to the end after a write has failed. Node.js normally destroys such a socket, which
 * would lose messages that the server had already written and acknowledged before it exited.
 */
class ReadToEndSocket extends Socket {
  override _write(chunk: unknown, encoding: BufferEncoding, done: WriteCallback): void {
    super._write(chunk, encoding, (error) => done(ignoreClosedError(error)))
  }

  override _writev(chunks: { chunk: unknown; encoding: BufferEncoding }[], done: WriteCallback): void {
    super._writev?.(chunks, (error) => done(ignoreClosedError(error)))
  }
}

function ignoreClosedError(error: NodeJS.ErrnoException | null | undefined): Error | null | undefined {
  return error?.code === 'EPIPE' || error?.code === 'ECONNRESET' ? undefined : error
}

/** The agent's side of a single connection to a channel. */
export class ServerConnection {
  /** The connection's server-assigned ID. */
  readonly uuid: string
  readonly #socket: Socket
  #writing = false

  private constructor(socket: Socket, uuid: string) {
    this.#socket = socket
    this.uuid = uuid
  }

  /**
   * Connects to the socket at `path` and performs the handshake.
   *
   * @throws a system error (`ENOENT` or `ECONNREFUSED`) if no server is listening
   * @throws TelepathineError `ERR_TIMEOUT` if there is no response, `ERR_DENIED` if the other process uses a different
   *   protocol, or `ERR_STOPPED` if `signal` aborts
   */
  static open(
    path: string,
    channel: string,
    handlers: ServerConnectionHandlers,
    signal: AbortSignal,
  ): Promise<ServerConnection> {
    return new Promise((opened, failed) => {
      const socket = outsideRequest(() => new ReadToEndSocket().connect(path))
      let connection: ServerConnection | undefined
      const fail = (error: Error): void => {
        clearTimeout(timer)
        signal.removeEventListener('abort', aborted)
        socket.destroy()
        if (connection === undefined) failed(error)
      }
      const aborted = (): void => fail(new TelepathineError('ERR_STOPPED', `channel ${channel}: disconnected`))
      const timeoutMessage = `channel ${channel}: the server at ${path} did not respond within ${welcomeTimeoutMs} ms`
      const timer = setTimeout(() => fail(new TelepathineError('ERR_TIMEOUT', timeoutMessage)), welcomeTimeoutMs)
      signal.addEventListener('abort', aborted)
      if (signal.aborted) aborted()
      const welcome = (frame: Uint8Array): void => {
        const handshake = decodeHandshake(frameKinds.welcome, frame)
        if (handshake?.['protocol'] !== protocol) {
          return fail(deniedError(channel, `the process at ${path} is not a compatible netcluster server`))
        }
        clearTimeout(timer)
        signal.removeEventListener('abort', aborted)
        connection = new ServerConnection(socket, String(handshake['uuid']))
        opened(connection)
      }
      const decoder = new FrameDecoder(maxFrameBytes, (frame) => {
        if (socket.destroyed) return
        if (connection === undefined) return welcome(frame)
        if (frame[0] === frameKinds.message) handlers.onMessage(frame)
        else if (frame[0] === frameKinds.acknowledged) handlers.onAcknowledged(decodeCount(frame))
        else if (frame[0] === frameKinds.missed) handlers.onMissed(decodeCount(frame))
        else if (frame[0] === frameKinds.closing) handlers.onServerClosing()
      })
      const hello = encodeHandshake(frameKinds.hello, { protocol, channel, pid: process.pid })
      socket.on('connect', () => encodeFrames([hello]).forEach((buffer) => socket.write(buffer)))
      socket.on('data', (bytes) => {
        const decodeError = decoder.push(bytes)
        if (decodeError !== undefined) fail(deniedError(channel, decodeError.reason))
      })
      socket.on('error', (error: NodeJS.ErrnoException) => fail(connectError(error, channel, path)))
      socket.on('close', () => {
        if (connection === undefined) fail(deniedError(channel, `${path} was closed immediately`))
        else handlers.onClose()
      })
    })
  }

  /** Whether the last write is still pending. */
  get isWriting(): boolean {
    return this.#writing
  }

  /** Writes frames, and calls `written` once they have been flushed to the operating system. */
  write(frames: readonly Uint8Array[], written: () => void): void {
    const buffers = encodeFrames(frames)
    this.#writing = true
    this.#socket.cork()
    for (const buffer of buffers.slice(0, -1)) this.#socket.write(buffer)
    this.#socket.write(buffers.at(-1) ?? '', (error) => {
      this.#writing = false
      if (!error) written()
    })
    this.#socket.uncork()
  }

  /** Closes the connection immediately, even if the server isn't reading. */
  destroy(): void {
    this.#socket.destroy()
  }
}

function deniedError(channel: string, reason: string): TelepathineError {
  return redactedError('ERR_DENIED', `channel ${channel}: ${reason}`)
}

function connectError(error: NodeJS.ErrnoException, channel: string, path: string): Error {
  const message = `channel ${channel}: no server is listening at ${path} (${error.message})`
  return redactError(Object.assign(new Error(message, { cause: error }), { code: error.code }))
}
