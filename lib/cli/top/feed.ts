import { WebSocket } from 'ws'
import { LiveCloseCode, liveProtocol, liveProtocolVersion, type LiveMessage } from '../../http/live/protocol.js'
import { isMissingToken } from '../../http/missing-token.js'
import type { PeerAddress } from '../common/arguments.js'
import type { PeerCommandOptions } from '../common/peer-command.js'

/** Maximum message size. A snapshot of a few thousand peers is a few MiB. */
const maxMessageBytes = 256 << 20

/** Receives the events of a feed. */
export interface FeedListener {
  message(message: LiveMessage): void
  /** Called when the connection fails or closes, with a one-line error message. No events follow. */
  onEnd(error: Error): void
}

/** One connection to the live feed of a peer. */
export class FeedConnection {
  readonly #socket: WebSocket
  readonly #listener: FeedListener
  readonly #name: string
  readonly #hasToken: boolean
  readonly #connectTimer: NodeJS.Timeout
  #isClosed = false

  /** `answerTimeout` limits the time to connect and receive the first snapshot. */
  constructor(address: PeerAddress, { token, answerTimeout = 10 }: PeerCommandOptions, listener: FeedListener) {
    const connectMs = answerTimeout * 1_000
    this.#listener = listener
    this.#name = address.name
    this.#hasToken = token !== undefined
    const host = address.host.includes(':') ? `[${address.host}]` : address.host
    this.#socket = new WebSocket(`ws://${host}:${address.port}${address.path ?? ''}/live`, liveProtocol, {
      ...(token !== undefined && { headers: { authorization: `Bearer ${token}` } }),
      maxPayload: maxMessageBytes,
      perMessageDeflate: false,
    })
    this.#connectTimer = setTimeout(
      () => this.#closeWithError(`${this.#name} did not respond within ${answerTimeout} s`),
      connectMs,
    )
    this.#socket.on('open', () => {
      this.#socket.send(JSON.stringify({ type: 'hello', version: liveProtocolVersion, want: { stream: {} } }))
    })
    this.#socket.on('message', (data: Buffer) => this.#handleMessage(data.toString()))
    this.#socket.on('unexpected-response', (_, { statusCode }) => this.#closeWithError(this.#explainStatus(statusCode)))
    this.#socket.on('error', (error: NodeJS.ErrnoException) => this.#closeWithError(this.#explainSocketError(error)))
    this.#socket.on('close', (code, reason) => this.#closeWithError(this.#explainClose(code, reason.toString())))
  }

  /** Closes the connection, without notifying the listener. */
  close(): void {
    this.#isClosed = true
    clearTimeout(this.#connectTimer)
    this.#socket.terminate()
  }

  #handleMessage(text: string): void {
    if (this.#isClosed) return
    let message: LiveMessage
    try {
      message = JSON.parse(text) as LiveMessage
    } catch {
      return this.#closeWithError(`messages from ${this.#name} must be JSON`)
    }
    clearTimeout(this.#connectTimer)
    this.#listener.message(message)
  }

  #closeWithError(why: string): void {
    if (this.#isClosed) return
    this.close()
    this.#listener.onEnd(new Error(why))
  }

  #explainSocketError({ code, message }: NodeJS.ErrnoException): string {
    if (code === 'ECONNREFUSED') {
      return `no peer is listening at ${this.#name}: start one with telepathine peer ${this.#name}`
    }
    return `${this.#name}: ${message}`
  }

  #explainStatus(status: number | undefined): string {
    const cause = this.#hasToken ? 'rejected the token: correct' : 'requires a token: set'
    if (status === 401) return `${this.#name} ${cause} --token or TELEPATHINE_TOKEN`
    if (status === 403)
      return `${this.#name} rejected this hostname: use its address, or give it --http-host and a token`
    return `${this.#name} has no live feed (HTTP status ${status}): is it a peer that serves HTTP?`
  }

  #explainClose(code: number, reason: string): string {
    if (isMissingToken(reason)) return `${this.#name}: ${reason}`
    if (code === LiveCloseCode.unauthorized) return this.#explainStatus(401)
    if (code === LiveCloseCode.version) return `${this.#name} uses a different version of the live feed`
    if (code === LiveCloseCode.slow) return `${this.#name} closed the connection: this terminal is too slow`
    return `${this.#name} has stopped`
  }
}
