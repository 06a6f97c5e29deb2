import type { WebSocket } from 'ws'
import type { Steps } from '../../common/pure/slices.js'
import type { PeerPort } from '../../peer/port.js'
import { KeySearch, type KeyChanges } from './key-search.js'
import { activityKinds, LiveCloseCode, liveProtocolVersion } from './protocol.js'
import type {
  ActivityKind,
  KeyQuery,
  LiveDelta,
  LiveMessage,
  LiveSnapshot,
  LiveSubscription,
  ActivityQuery,
} from './protocol.js'
import { ActivityFilter, type ActivityStream } from './activity.js'

/** How long a client has to send its `hello` message after connecting. */
const helloTimeoutMs = 10_000
/** Maximum size of a client's send buffer. Above this, nothing more is sent until the client catches up. */
const maxBacklogBytes = 1 << 20
/** How long a client's send buffer can stay above `maxBacklogBytes` before the connection is closed. */
const slowClientTimeoutMs = 30_000
const maxMessagesPerSecond = 50
/** Maximum length of the text in a search or filter. */
const maxSearchTextLength = 1_024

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
    this.end(LiveCloseCode.badRequest, reason)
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
    this.#handleSubscription(message['want'])
  }

  #handleHello({ version, token, want }: Readonly<Record<string, unknown>>): void {
    if (version !== liveProtocolVersion)
      return this.end(LiveCloseCode.version, `version must be ${liveProtocolVersion}`)
    try {
      this.#mayWrite = this.#deps.authorize(typeof token === 'string' ? token : undefined)
    } catch {
      return this.end(LiveCloseCode.unauthorized, 'the token is missing or wrong')
    }
    this.#cancelHelloTimeout()
    this.#isOpen = true
    if (want !== undefined) this.#handleSubscription(want)
    this.#deps.onReady()
  }

  #handleSubscription(value: unknown): void {
    const want = parseSubscription(value)
    if (!want)
      return this.#closeAsBadRequest(
        'want must be { keys?: { text?, peer? } | null, stream?: { text?, kinds? } | null }',
      )
    const { keys, stream } = want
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

function parseMessage(text: string): Readonly<Record<string, unknown>> {
  try {
    const message: unknown = JSON.parse(text)
    return typeof message === 'object' && message !== null ? (message as Record<string, unknown>) : {}
  } catch {
    return {}
  }
}

/** Validates the subscription in a message's `want` field. Returns undefined if it is invalid. */
function parseSubscription(value: unknown): LiveSubscription | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const { keys, stream } = value as Partial<Record<string, unknown>>
  const read = {
    ...(keys !== undefined && { keys: parseKeyQuery(keys) }),
    ...(stream !== undefined && { stream: parseActivityQuery(stream) }),
  }
  return Object.values(read).includes(undefined) ? undefined : (read as LiveSubscription)
}

function parseKeyQuery(value: unknown): KeyQuery | null | undefined {
  if (typeof value !== 'object' || value === null) return value === null ? null : undefined
  const { text, peer } = value as Partial<Record<string, unknown>>
  if (!isValidSearchText(text) || !isValidSearchText(peer)) return undefined
  return { ...(text !== undefined && { text }), ...(peer !== undefined && { peer }) }
}

function parseActivityQuery(value: unknown): ActivityQuery | null | undefined {
  if (typeof value !== 'object' || value === null) return value === null ? null : undefined
  const { text, kinds } = value as Partial<Record<string, unknown>>
  const known: readonly unknown[] = activityKinds
  if (!isValidSearchText(text)) return undefined
  if (kinds !== undefined && !(Array.isArray(kinds) && kinds.every((kind) => known.includes(kind)))) return undefined
  return { ...(text !== undefined && { text }), ...(kinds !== undefined && { kinds: kinds as ActivityKind[] }) }
}

function isValidSearchText(text: unknown): text is string | undefined {
  return text === undefined || (typeof text === 'string' && text.length <= maxSearchTextLength)
}
