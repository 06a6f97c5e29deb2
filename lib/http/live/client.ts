import type { WebSocket } from 'ws'
import { TelepathineError } from '../../common/errors.js'
import { checkedByCaller, OptionReader } from '../../common/options.js'
import type { Steps } from '../../common/pure/slices.js'
import { isMissingToken } from '../missing-token.js'
import type { PeerPort } from '../../peer/port.js'
import { KeySearch, type KeyChanges } from './key-search.js'
import { LiveCloseCode, liveProtocolVersion } from './protocol.js'
import type { LiveDelta, LiveMessage, LiveSnapshot, LiveSubscription } from './protocol.js'
import { ActivityFilter, type ActivityStream } from './activity.js'
import { parseSubscription } from './subscription.js'

/** How long a client has to send its `hello` message after connecting. */
const helloTimeoutMs = 10_000
/** Maximum size of a client's send buffer. Above this, nothing more is sent until the client catches up. */
const maxBacklogBytes = 1 << 20
/** How long a client's send buffer can stay above `maxBacklogBytes` before the connection is closed. */
const slowClientTimeoutMs = 30_000
const maxMessagesPerSecond = 50
/** The WebSocket protocol's limit for the reason in a close frame. */
const maxCloseReasonBytes = 123

const wantFields = { type: checkedByCaller, want: checkedByCaller }
const wantMessage = new OptionReader(wantFields)
const helloMessage = new OptionReader({ ...wantFields, version: checkedByCaller, token: checkToken })

/** The dependencies that the feed provides to a {@link LiveClient}. */
export interface LiveClientDeps {
  readonly port: PeerPort
  readonly activity: ActivityStream
  /**
   * Returns whether the client has write access, based on the token in its `hello` message or, if there is none, on the
   * headers of its upgrade request. Throws if the client doesn't even have read access.
   */
  readonly authorize: (token: string | undefined) => boolean
  /** Called when the client has sent a valid `hello` message. */
  readonly onReady: () => void
  readonly onClose: (client: LiveClient) => void
}

/** One WebSocket client of the live feed, with its key search, activity filter and backpressure state. */
export class LiveClient {
  readonly #socket: WebSocket
  readonly #deps: LiveClientDeps
  readonly #cancelHelloTimeout: () => void
  #isOpen = false
  /** Whether this side has closed the connection. Any later messages from the client are ignored. */
  #isClosedByServer = false
  #mayWrite = false
  /** Whether the client needs a snapshot, because it is new or has missed a delta. */
  #needsSnapshot = true
  #backloggedSince: number | undefined
  #search: KeySearch | undefined
  #filter: ActivityFilter | undefined
  #unsubscribeActivity: () => void = () => undefined
  #messageCount = 0
  #rateWindowStart = 0
  #hasReceivedPong = true

  constructor(socket: WebSocket, deps: LiveClientDeps) {
    this.#socket = socket
    this.#deps = deps
    this.#cancelHelloTimeout = deps.port.clock.after(helloTimeoutMs, () => {
      this.end(LiveCloseCode.timeout, `hello must arrive within ${helloTimeoutMs / 1_000} s`)
    })
    socket.on('message', (data, isBinary) => {
      // With the default `binaryType`, a text message arrives as a single Buffer.
      if (isBinary) this.#closeAsBadRequest('messages must be JSON text')
      else this.#handleMessage((data as Buffer).toString())
    })
    socket.on('pong', () => (this.#hasReceivedPong = true))
    socket.on('error', () => socket.terminate())
    socket.on('close', () => {
      this.#cancelHelloTimeout()
      this.#unsubscribeActivity()
      this.#isOpen = false
      deps.onClose(this)
    })
  }

  /** Whether the client has sent a valid `hello` message and is still connected. */
  get isOpen(): boolean {
    return this.#isOpen
  }

  /** Passes changed keys to the client's search. Yields whenever the event loop should get a chance to run. */
  *recordChanges(changes: KeyChanges): Steps {
    if (this.#search) yield* this.#search.recordChanges(changes)
  }

  /** Restarts the client's key search. Called when more keys have changed than the feed can track. */
  restartSearch(): void {
    this.#search?.restart()
  }

  /**
   * Sends the changes since the last call, or a snapshot if the client has missed any. Yields whenever the event loop
   * should get a chance to run.
   */
  *update(delta: Omit<LiveDelta, 'type' | 'at'>, at: number, snapshot: (mayWrite: boolean) => LiveSnapshot): Steps {
    if (!this.#isOpen) return
    const now = this.#deps.port.clock.now()
    this.#filter?.compact()
    if (this.#socket.bufferedAmount > maxBacklogBytes) {
      this.#needsSnapshot = true
      this.#backloggedSince ??= now
      if (now - this.#backloggedSince > slowClientTimeoutMs) this.end(LiveCloseCode.slow, 'the client is too slow')
      return
    }
    this.#backloggedSince = undefined
    if (this.#needsSnapshot) {
      this.#needsSnapshot = false
      this.#search?.restart()
      this.#send(snapshot(this.#mayWrite))
    } else if (Object.keys(delta).length > 0) {
      this.#send({ type: 'delta', at, ...delta })
    }
    const search = this.#search
    const patch = search && (yield* search.flush())
    // The client might have disconnected or replaced its search in the meantime.
    if (!this.#isOpen) return
    const keys = search === this.#search ? patch : undefined
    const filterChange = this.#filter?.takeChange()
    if (filterChange) this.#send({ type: 'delta', at, ...filterChange })
    const stream = this.#filter?.flush()
    if (keys || stream?.stream) this.#send({ type: 'delta', at, ...(keys && { keys }), ...stream })
  }

  /** Sends a ping. If the previous ping got no pong, closes the connection and returns false instead. */
  ping(): boolean {
    if (!this.#hasReceivedPong) {
      this.#socket.terminate()
      return false
    }
    this.#hasReceivedPong = false
    this.#socket.ping()
    return true
  }

  /**
   * Closes the connection. If the send buffer exceeds `maxBacklogBytes`, the socket is terminated without flushing it.
   */
  end(code: number, reason: string): void {
    this.#isOpen = false
    this.#isClosedByServer = true
    this.#socket.close(code, reason)
    if (this.#socket.bufferedAmount > maxBacklogBytes) this.#socket.terminate()
  }

  #send(message: LiveMessage): void {
    this.#socket.send(JSON.stringify(message))
  }

  #closeAsBadRequest(reason: string): void {
    const { read } = new TextEncoder().encodeInto(reason, new Uint8Array(maxCloseReasonBytes))
    this.end(LiveCloseCode.badRequest, reason.slice(0, read))
  }

  #handleMessage(text: string): void {
    if (this.#isClosedByServer) return
    const now = this.#deps.port.clock.now()
    if (now - this.#rateWindowStart > 1_000) {
      this.#rateWindowStart = now
      this.#messageCount = 0
    }
    if (++this.#messageCount > maxMessagesPerSecond)
      return this.#closeAsBadRequest(`clients can send at most ${maxMessagesPerSecond} messages per second`)
    const message = parseMessage(text)
    if (message['type'] === 'hello' && !this.#isOpen) return this.#handleHello(message)
    if (message['type'] !== 'want' || !this.#isOpen)
      return this.#closeAsBadRequest('the first message must be hello, and later messages must be want')
    const want = this.#validate(() => parseSubscription(wantMessage.read(message).want))
    if (want) this.#subscribe(want)
  }

  /** Returns the result of `parse`. If it throws, closes the connection with the error's message instead. */
  #validate<T>(parse: () => T): T | undefined {
    try {
      return parse()
    } catch (error) {
      this.#closeAsBadRequest((error as Error).message)
      return undefined
    }
  }

  #handleHello(message: Readonly<Record<string, unknown>>): void {
    const { version, token } = message
    if (version !== liveProtocolVersion)
      return this.end(LiveCloseCode.version, `version must be ${liveProtocolVersion}`)
    try {
      this.#mayWrite = this.#deps.authorize(typeof token === 'string' ? token : undefined)
    } catch (error) {
      const { message: reason } = error as Error
      return this.end(LiveCloseCode.unauthorized, isMissingToken(reason) ? reason : 'the token is missing or wrong')
    }
    const want = this.#validate(() => parseSubscription(helloMessage.read(message).want ?? {}))
    if (!want) return
    this.#cancelHelloTimeout()
    this.#isOpen = true
    this.#subscribe(want)
    this.#deps.onReady()
  }

  #subscribe({ keys, stream }: LiveSubscription): void {
    const { port, activity } = this.#deps
    if (keys !== undefined) this.#search = keys ? new KeySearch(port, keys) : undefined
    if (stream === undefined) return
    if (stream && this.#filter) return this.#filter.setFilter(stream)
    this.#unsubscribeActivity()
    this.#unsubscribeActivity = () => undefined
    this.#filter = stream ? new ActivityFilter(stream) : undefined
    const filter = this.#filter
    if (filter) this.#unsubscribeActivity = activity.listen((entry) => filter.add(entry))
  }
}

/** The error names only the type, because the value can be the token. */
function checkToken(name: string, value: unknown): string {
  if (typeof value === 'string') return value
  throw new TelepathineError('ERR_OPTION', `${name} must be a string, got a value of type ${typeof value}`)
}

function parseMessage(text: string): Readonly<Record<string, unknown>> {
  try {
    const message: unknown = JSON.parse(text)
    return typeof message === 'object' && message !== null ? (message as Record<string, unknown>) : {}
  } catch {
    return {}
  }
}
