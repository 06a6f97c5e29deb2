import { LiveCloseCode, liveProtocol, liveProtocolVersion } from '../../http/live/protocol.js'
import type { LiveMessage, LiveSubscription } from '../../http/live/protocol.js'
import { isMissingToken } from '../../http/missing-token.js'
import { routeURL, diagnoseConnection } from './address.js'
import { Freshness } from './freshness.js'

/** Delay before reconnecting. It doubles with each attempt, up to `maxRetryDelayMs`. */
const initialRetryDelayMs = 250
const maxRetryDelayMs = 5_000
/** Seconds without fresh data after which the page is stale. A healthy peer sends a sample every two seconds. */
const staleSeconds = 5
/** Seconds without fresh data after which a socket is replaced. A new one gets twice as long for its snapshot. */
const abandonSeconds = 15
/** The standard close code for a message that is too large. Only an overlong token can cause it. */
const tooLargeCode = 1009

/**
 * The state of the connection. `stale` means that it is open, but delivers no current data. `denied` means that the
 * peer requires an access token for reading, and the page didn't send a valid one.
 */
export type ConnectionStatus = 'connecting' | 'live' | 'stale' | 'lost' | 'denied'

/** Receives the events of a {@link Connection}. */
export interface ConnectionListener {
  /** Called when a socket opens. Returns what it should subscribe to. */
  onOpen(): LiveSubscription
  /** `isFirst` marks the snapshot with which each socket starts. */
  onMessage(message: LiveMessage, isFirst: boolean): void
  /** Called when a public field of the connection changes. */
  onChange(): void
  /** Called when the page is no longer allowed to see everything that it has received. */
  onAccessLost(): void
}

/** The dashboard's WebSocket. It reconnects automatically, holds the access token and detects stale data. */
export class Connection {
  status: ConnectionStatus = 'connecting'
  token: string | undefined
  wasTokenRejected = false
  /** The peer's explanation if it denied access because it has no token. Only set while `status` is `denied`. */
  missingTokenReason: string | undefined
  /** A user-facing explanation of why the page can't connect. Undefined until the cause is known. */
  error: string | undefined
  readonly freshness = new Freshness()
  readonly #listener: ConnectionListener
  #socket: WebSocket | undefined
  #hasSnapshot = false
  /** The access level of the data that the page holds. */
  #access: 'none' | 'read' | 'write' = 'none'
  #quietSeconds = 0
  #quietSocketSeconds = 0
  #retryDelayMs = initialRetryDelayMs

  constructor(listener: ConnectionListener) {
    this.#listener = listener
    // Count timer calls instead of reading a clock. A busy or suspended page then loses only one second, and reads the
    // messages that are waiting before it can raise an alarm.
    setInterval(() => this.#countQuietSecond(), 1_000)
    this.#connect()
  }

  /** Changes the subscription. A socket that opens later gets it from the listener. */
  send(want: LiveSubscription): void {
    if (this.#socket?.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify({ type: 'want', want }))
  }

  /** Reconnects with a token. */
  unlock(token: string): void {
    this.token = token
    this.wasTokenRejected = false
    this.#connect()
    this.#listener.onChange()
  }

  /** Forgets the token and all data, and reconnects. */
  lock(): void {
    this.token = undefined
    this.#loseAccess()
    this.#connect()
  }

  #connect(): void {
    const socket = new WebSocket(routeURL('/live', 'ws'), liveProtocol)
    this.#socket?.close()
    this.#socket = socket
    this.#hasSnapshot = false
    this.#quietSocketSeconds = 0
    const { token } = this
    socket.addEventListener('open', () => {
      socket.send(JSON.stringify({ type: 'hello', version: liveProtocolVersion, want: this.#listener.onOpen(), token }))
    })
    socket.addEventListener('message', ({ data }) => {
      if (this.#socket === socket) this.#handleMessage(JSON.parse(String(data)) as LiveMessage)
    })
    socket.addEventListener('close', ({ code, reason }) => {
      if (this.#socket === socket) this.#handleClose(code, reason)
    })
  }

  #handleMessage(message: LiveMessage): void {
    const isFirst = !this.#hasSnapshot
    if (message.type === 'snapshot') {
      if (this.#access === 'write' && !message.self.mayWrite) this.#loseAccess()
      this.#access = message.self.mayWrite ? 'write' : 'read'
      this.#hasSnapshot = true
      this.missingTokenReason = this.error = undefined
      this.#retryDelayMs = initialRetryDelayMs
    }
    if (this.freshness.record(message.at, isFirst)) {
      this.#quietSeconds = this.#quietSocketSeconds = 0
      this.#setStatus('live')
    }
    this.#listener.onMessage(message, isFirst)
  }

  #handleClose(code: number, reason: string): void {
    this.#socket = undefined
    this.missingTokenReason = isMissingToken(reason) ? reason : undefined
    this.#listener.onChange()
    if (code !== LiveCloseCode.unauthorized && code !== tooLargeCode) {
      this.#setStatus('lost')
      if (!this.#hasSnapshot) void this.#diagnose()
      return this.#reconnectLater()
    }
    if (this.token !== undefined && this.missingTokenReason === undefined) {
      // Retry without the token, because the peer might allow anonymous reads.
      this.token = undefined
      this.wasTokenRejected = true
      if (this.#access === 'write') this.#loseAccess()
      return this.#connect()
    }
    this.#loseAccess()
    this.#setStatus('denied')
    // Keep trying, so that the page asks for the token once the peer has been restarted with one.
    if (this.missingTokenReason !== undefined) this.#reconnectLater()
  }

  async #diagnose(): Promise<void> {
    const { text, isDenied } = await diagnoseConnection()
    if (this.status !== 'lost') return
    if (isDenied) this.#loseAccess()
    this.error = text
    this.status = 'lost'
    this.#listener.onChange()
  }

  #reconnectLater(): void {
    setTimeout(() => this.#socket ?? this.#connect(), this.#retryDelayMs)
    this.#retryDelayMs = Math.min(this.#retryDelayMs * 2, maxRetryDelayMs)
  }

  #countQuietSecond(): void {
    if (++this.#quietSeconds >= staleSeconds && this.status === 'live') this.#setStatus('stale')
    if (this.#socket === undefined) return
    if (++this.#quietSocketSeconds === staleSeconds && this.#access === 'none') {
      this.error = 'The peer is not responding.'
      this.#listener.onChange()
    }
    if (this.#quietSocketSeconds < abandonSeconds * (this.#hasSnapshot ? 1 : 2)) return
    this.#setStatus('lost')
    this.#connect()
  }

  #loseAccess(): void {
    if (this.#access === 'none') return
    this.#access = 'none'
    this.#setStatus('connecting')
    this.#listener.onAccessLost()
  }

  #setStatus(status: ConnectionStatus): void {
    if (status === this.status) return
    this.status = status
    this.#listener.onChange()
  }
}
