import type { WebSocket } from 'ws'
import type { Steps } from '../../common/pure/slices.js'
import type { PeerPort } from '../../peer/port.js'
import { KeySearch, type KeyChanges } from './key-search.js'
import { activityKinds, LiveClose, liveVersion } from './protocol.js'
import type { ActivityKind, KeyWant, LiveDelta, LiveMessage, LiveSnapshot, LiveWant, StreamWant } from './protocol.js'
import { StreamFilter, type ActivityStream } from './activity.js'

/** Time to receive `hello`. */
const helloMs = 10_000
/** Largest backlog of a client. Beyond it, the client gets nothing until it has received the backlog. */
const unsentBytesMax = 1 << 20
/** Time after which a client with too large a backlog is closed. */
const behindMsMax = 30_000
/** Messages that a client may send per second. */
const requestsMax = 50
/** Longest text in a search or filter. */
const textLengthMax = 1_024

/** What a {@link LiveClient} needs of its feed. */
export interface LiveClientDeps {
  readonly port: PeerPort
  readonly activity: ActivityStream
  /**
   * Returns whether the client may write, by the token in `hello` or else by its HTTP request. Throws if it must not
   * even read.
   */
  readonly check: (token: string | undefined) => boolean
  /** Called after a valid `hello`. */
  readonly ready: () => void
  readonly closed: (client: LiveClient) => void
}

/** A client of the feed, with its search, its filter and its backlog. */
export class LiveClient {
  readonly #socket: WebSocket
  readonly #deps: LiveClientDeps
  readonly #cancelHello: () => void
  #isOpen = false
  /** Whether the peer has closed the connection. Later messages of the client are ignored. */
  #hasEnded = false
  #mayWrite = false
  /** Whether the client has missed a delta and needs a snapshot. */
  #isBehind = true
  #behindSince: number | undefined
  #search: KeySearch | undefined
  #filter: StreamFilter | undefined
  #unlisten: () => void = () => undefined
  #requests = 0
  #requestsSince = 0
  #isAlive = true

  constructor(socket: WebSocket, deps: LiveClientDeps) {
    this.#socket = socket
    this.#deps = deps
    this.#cancelHello = deps.port.clock.after(helloMs, () => {
      this.end(LiveClose.timeout, `hello must arrive within ${helloMs / 1_000} s`)
    })
    socket.on('message', (data, isBinary) => {
      // with the default `binaryType`, a text is one Buffer
      if (isBinary) this.#refuse('messages must be JSON text')
      else this.#receive((data as Buffer).toString())
    })
    socket.on('pong', () => (this.#isAlive = true))
    socket.on('error', () => socket.terminate())
    socket.on('close', () => {
      this.#cancelHello()
      this.#unlisten()
      this.#isOpen = false
      deps.closed(this)
    })
  }

  /** Whether the client has sent a valid `hello` and is connected. */
  get isOpen(): boolean {
    return this.#isOpen
  }

  /** Reports changed keys to the search. Yields where a turn of the event loop must end. */
  *changed(changes: KeyChanges): Steps {
    if (this.#search) yield* this.#search.changedAll(changes)
  }

  /** Restarts the search because there were more changes than the feed could track. */
  overrun(): void {
    this.#search?.restart()
  }

  /**
   * Sends the changes since the last call, or a snapshot if the client has missed any. Yields where a turn of the event
   * loop must end.
   */
  *update(delta: Omit<LiveDelta, 'type' | 'at'>, at: number, snapshot: (mayWrite: boolean) => LiveSnapshot): Steps {
    if (!this.#isOpen) return
    const now = this.#deps.port.clock.now()
    if (this.#socket.bufferedAmount > unsentBytesMax) {
      this.#isBehind = true
      this.#behindSince ??= now
      if (now - this.#behindSince > behindMsMax) this.end(LiveClose.slow, 'the client is too slow')
      return
    }
    this.#behindSince = undefined
    if (this.#isBehind) {
      this.#isBehind = false
      this.#search?.restart()
      this.#send(snapshot(this.#mayWrite))
    } else if (Object.keys(delta).length > 0) {
      this.#send({ type: 'delta', at, ...delta })
    }
    const search = this.#search
    const patch = search && (yield* search.flush())
    // the client may have left or replaced its search meanwhile
    if (!this.#isOpen) return
    const keys = search === this.#search ? patch : undefined
    const stream = this.#filter?.flush()
    if (keys || stream?.stream) this.#send({ type: 'delta', at, ...(keys && { keys }), ...stream })
  }

  /** Sends a ping. Closes the connection and returns false if the last one was not answered. */
  probe(): boolean {
    if (!this.#isAlive) {
      this.#socket.terminate()
      return false
    }
    this.#isAlive = false
    this.#socket.ping()
    return true
  }

  /** Closes the connection. A client with a large backlog gets no time to receive it. */
  end(code: number, reason: string): void {
    this.#isOpen = false
    this.#hasEnded = true
    this.#socket.close(code, reason)
    if (this.#socket.bufferedAmount > unsentBytesMax) this.#socket.terminate()
  }

  #send(message: LiveMessage): void {
    this.#socket.send(JSON.stringify(message))
  }

  #refuse(reason: string): void {
    this.end(LiveClose.badRequest, reason)
  }

  #receive(text: string): void {
    if (this.#hasEnded) return
    const now = this.#deps.port.clock.now()
    if (now - this.#requestsSince > 1_000) {
      this.#requestsSince = now
      this.#requests = 0
    }
    if (++this.#requests > requestsMax)
      return this.#refuse(`clients can send at most ${requestsMax} messages per second`)
    const message = parse(text)
    if (message['type'] === 'hello' && !this.#isOpen) return this.#hello(message)
    if (message['type'] !== 'want' || !this.#isOpen)
      return this.#refuse('the first message must be hello, and later messages must be want')
    this.#want(message['want'])
  }

  #hello({ version, token, want }: Readonly<Record<string, unknown>>): void {
    if (version !== liveVersion) return this.end(LiveClose.version, `version must be ${liveVersion}`)
    try {
      this.#mayWrite = this.#deps.check(typeof token === 'string' ? token : undefined)
    } catch {
      return this.end(LiveClose.unauthorized, 'the token is missing or wrong')
    }
    this.#cancelHello()
    this.#isOpen = true
    if (want !== undefined) this.#want(want)
    this.#deps.ready()
  }

  #want(value: unknown): void {
    const want = readWant(value)
    if (!want) return this.#refuse('want must be { keys?: { text?, peer? } | null, stream?: { text?, kinds? } | null }')
    const { keys, stream } = want
    const { port, activity } = this.#deps
    if (keys !== undefined) this.#search = keys ? new KeySearch(port, keys) : undefined
    if (stream === undefined) return
    if (stream && this.#filter) return this.#filter.change(stream)
    this.#unlisten()
    this.#unlisten = () => undefined
    this.#filter = stream ? new StreamFilter(stream) : undefined
    const filter = this.#filter
    if (filter) this.#unlisten = activity.listen((entry) => filter.add(entry))
  }
}

function parse(text: string): Readonly<Record<string, unknown>> {
  try {
    const message: unknown = JSON.parse(text)
    return typeof message === 'object' && message !== null ? (message as Record<string, unknown>) : {}
  } catch {
    return {}
  }
}

/** Validates the field `want` of a message. Undefined if it is invalid. */
function readWant(value: unknown): LiveWant | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const { keys, stream } = value as Partial<Record<string, unknown>>
  const read = {
    ...(keys !== undefined && { keys: readKeys(keys) }),
    ...(stream !== undefined && { stream: readStream(stream) }),
  }
  return Object.values(read).includes(undefined) ? undefined : (read as LiveWant)
}

function readKeys(value: unknown): KeyWant | null | undefined {
  if (typeof value !== 'object' || value === null) return value === null ? null : undefined
  const { text, peer } = value as Partial<Record<string, unknown>>
  if (!isShort(text) || !isShort(peer)) return undefined
  return { ...(text !== undefined && { text }), ...(peer !== undefined && { peer }) }
}

function readStream(value: unknown): StreamWant | null | undefined {
  if (typeof value !== 'object' || value === null) return value === null ? null : undefined
  const { text, kinds } = value as Partial<Record<string, unknown>>
  const known: readonly unknown[] = activityKinds
  if (!isShort(text)) return undefined
  if (kinds !== undefined && !(Array.isArray(kinds) && kinds.every((kind) => known.includes(kind)))) return undefined
  return { ...(text !== undefined && { text }), ...(kinds !== undefined && { kinds: kinds as ActivityKind[] }) }
}

function isShort(text: unknown): text is string | undefined {
  return text === undefined || (typeof text === 'string' && text.length <= textLengthMax)
}
