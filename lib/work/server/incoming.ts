import { outsideRequest } from '../../common/async/context.js'
import { TelepathineError } from '../../common/errors.js'
import { CallFlag, type CallHead, defaultTimeoutMarker } from '../wire/call-message.js'
import type { Timed } from '../../common/time/deadlines.js'
import type { HandlerContext } from './handler.js'
import { type PayloadForm, getPayloadForm } from '../wire/payload.js'
import { FragmentReceiver } from '../wire/fragments.js'
import type { Indexed } from './unordered-list.js'
import type { Gate } from './start-queue.js'
import type { Service } from './service.js'
import type { PeerSession } from '../wire/session.js'
import type { ServeTrace } from '../tracing.js'
import type { Call } from '../types.js'
import type { HasSerial } from '../wire/serials.js'

/** Flow control window: bytes of chunks that may be in flight or unread by the caller, including per-chunk overhead. */
export const creditBytes = 256 * 1024
const chunkOverheadBytes = 512
/** Bytes of chunks that may wait here for a slow caller. */
const maxQueuedBytes = 16 << 20
/** After this many values without a reader, other work gets a turn. An endless source would block its own deadline. */
export const maxUnreadValues = 4_096

/** The credit that a chunk takes. */
export function chunkCost(bytes: number): number {
  return bytes + chunkOverheadBytes
}

/** A service of this peer, with the calls that it has admitted. */
export type LocalService = Service<IncomingCall>

/** A session as the worker sees it. */
export type CallerSession = PeerSession<HasSerial, IncomingCall>

/** What an incoming call needs of the server. */
export interface IncomingDeps {
  /** Sends a chunk; calls `sent` once it has left, for a large one when all of it has arrived. */
  sendChunk(call: IncomingCall, chunk: Uint8Array, form: PayloadForm, sent: () => void): void
  /** Encodes a value into memory of its own. */
  encode(value: unknown, form: PayloadForm): Uint8Array
  /** Converts a time on the peer's clock to Unix time. */
  toUnixTime(at: number): number
  /** A handler has emitted a value that no caller waits for. */
  onUnreadValue(call: IncomingCall): void
  /** Resolves in a later turn of the event loop. */
  nextIteration(): Promise<void>
  /** Yields if handlers have blocked the event loop, so that values can be sent and cancellations received. */
  yieldIfBlocked(): Promise<void> | undefined
}

interface QueuedChunk {
  readonly bytes: Uint8Array
  readonly form: PayloadForm
  /** Resolves the promise of `emit`. */
  readonly sent: () => void
}

/** A call to this peer, from its arrival until no caller waits for its outcome. */
export class IncomingCall implements Timed, HandlerContext, Indexed {
  readonly service: LocalService
  readonly session: CallerSession
  readonly serial: number
  readonly flags: number
  readonly attempt: number
  readonly key: string | undefined
  /** The caller's encoded trace context. */
  readonly traceBytes: Uint8Array | undefined
  trace: ServeTrace | undefined
  readonly arrivedAt: number
  unreadMs = 0
  dueAt: number
  /** Whether the call is a push without a timeout. Its deadline is set when the handler begins. */
  readonly hasDefaultDeadline: boolean
  previousTimed: Timed | undefined
  nextTimed: Timed | undefined
  index = -1
  /** Holds the encoded input from `inputAt` on; undefined once the handler runs. An offset is cheaper than a view. */
  input: Uint8Array | undefined
  inputAt = 0
  inputBytes = 0
  /** Collects an input that arrives in pieces. */
  fragments: FragmentReceiver | undefined
  /** The call's share of `ServerCounts.heldBytes`. */
  heldBytes = 0
  /** `starting`: has a slot. `joined`: gets the result of another call with the same idempotency key. */
  state: 'arriving' | 'waiting' | 'starting' | 'running' | 'joined' | 'done' = 'arriving'
  /** Delays a push's handler until its accept message has been sent. */
  gate: Gate | undefined
  /** Whether the caller waits for messages about this call. */
  isAwaited = true
  /** Whether the call has ended. Its handler may still run. */
  hasEnded = false
  /** Whether the call's handler has begun, has returned a source of values, and has finished. */
  hasStarted = false
  hasSource = false
  isFinished = false
  /** The number of values sent to the caller or, for a non-streaming call, the number emitted. */
  chunks = 0
  /** When the handler began, on the peer's clock, and how long it ran. */
  startedAt = 0
  tookMs = 0
  /** The calls that share this call's result, and the call whose result this call shares. */
  followers: Set<IncomingCall> | undefined
  leader: IncomingCall | undefined
  nestedCalls: Set<{ abort(reason: unknown): void }> | undefined
  /** The last emitted value, which is the result for a caller that does not stream. */
  lastChunk: unknown
  readonly #deps: IncomingDeps
  #controller: AbortController | undefined
  #abortReason: unknown
  #credit = creditBytes
  #unread = 0
  readonly #queue: QueuedChunk[] = []
  #queuedBytes = 0
  /** The chunk that is on its way in pieces. */
  #sending: QueuedChunk | undefined
  #onFlushed: (() => void) | undefined

  constructor(
    service: LocalService,
    session: CallerSession,
    serial: number,
    head: CallHead,
    now: number,
    deps: IncomingDeps,
  ) {
    this.service = service
    this.session = session
    this.serial = serial
    this.flags = head.flags
    this.attempt = head.attempt
    this.key = head.key
    this.traceBytes = head.trace
    this.arrivedAt = now
    this.hasDefaultDeadline = head.budgetMs === defaultTimeoutMarker && this.isPush
    this.dueAt = head.budgetMs === 0 || this.hasDefaultDeadline ? Infinity : now + head.budgetMs
    this.#deps = deps
    if ((head.flags & CallFlag.fragmented) !== 0) this.fragments = new FragmentReceiver()
  }

  get isQueued(): boolean {
    return this.state === 'waiting' || this.state === 'starting'
  }

  get hasFollowers(): boolean {
    return this.followers !== undefined && this.followers.size > 0
  }

  get isPush(): boolean {
    return (this.flags & CallFlag.push) !== 0
  }

  get isStream(): boolean {
    return (this.flags & CallFlag.stream) !== 0
  }

  /** The deadline as Unix time. */
  get deadlineWall(): number | undefined {
    return this.dueAt === Infinity ? undefined : Math.round(this.#deps.toUnixTime(this.dueAt))
  }

  /** Created when the handler asks for it. */
  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController()
      if (this.#abortReason !== undefined) this.#controller.abort(this.#abortReason)
    }
    return this.#controller.signal
  }

  /** Aborts the handler and the calls that it made. */
  abort(reason: TelepathineError): void {
    if (this.#abortReason !== undefined) return
    this.#abortReason = reason
    this.discardChunks()
    outsideRequest(() => {
      this.#controller?.abort(reason)
      for (const call of this.nestedCalls ?? []) call.abort(reason)
    })
  }

  /** Unblocks all pending `emit` calls, because no more chunks will be sent to the caller. */
  discardChunks(): void {
    this.#sending?.sent()
    for (const { sent } of this.#queue.splice(0)) sent()
    this.#sending = this.#onFlushed = undefined
    this.#queuedBytes = 0
  }

  async emit(chunk: unknown): Promise<void> {
    if (this.#abortReason !== undefined) throw this.#abortReason as Error
    if (this.isFinished) throw new TelepathineError('ERR_ABORTED', 'the call has already finished')
    if (!this.isAwaited) this.#deps.onUnreadValue(this)
    if (!this.isStream) {
      this.lastChunk = chunk
      return ++this.chunks % maxUnreadValues === 0 ? this.#deps.nextIteration() : this.#deps.yieldIfBlocked()
    }
    if (!this.isAwaited) {
      // A handler may finish without its caller, but an endless handler must not keep its slot.
      if (++this.#unread <= maxUnreadValues) return
      throw new TelepathineError('ERR_PEER_LOST', `the caller ${this.session.name} was lost`)
    }
    const form = getPayloadForm(chunk)
    const bytes = this.#deps.encode(chunk, form)
    if (this.#queuedBytes + bytes.length > maxQueuedBytes) {
      const waiting = `${this.#queuedBytes} bytes are waiting for a slow caller`
      throw new TelepathineError('ERR_OVERLOAD', `${waiting}; await the promise of emit()`)
    }
    await new Promise<void>((sent) => {
      this.#queue.push({ bytes, form, sent })
      this.#queuedBytes += bytes.length
      this.#sendQueuedChunks()
    })
    const pause = this.#deps.yieldIfBlocked()
    if (pause !== undefined) await pause
    if (this.#abortReason !== undefined) throw this.#abortReason as Error
  }

  /** The caller has read chunks and has room for `bytes` more bytes. */
  addCredit(bytes: number): void {
    this.#credit = Math.min(this.#credit + bytes, creditBytes)
    this.#sendQueuedChunks()
  }

  /** Calls `run` once all chunks have left; never when the call is aborted first. */
  whenFlushed(run: () => void): void {
    if (this.#queue.length === 0 && this.#sending === undefined) run()
    else this.#onFlushed = run
  }

  #sendQueuedChunks(): void {
    while (this.#sending === undefined && this.#credit > 0) {
      const next = this.#queue.shift()
      if (next === undefined) break
      this.#queuedBytes -= next.bytes.length
      this.#credit -= chunkCost(next.bytes.length)
      this.#sending = next
      let isSynchronous = true
      this.#deps.sendChunk(this, next.bytes, next.form, () => {
        this.#sending = undefined
        next.sent()
        // A small chunk is sent synchronously, in which case the loop is still running.
        if (!isSynchronous) this.#sendQueuedChunks()
      })
      isSynchronous = false
    }
    if (this.#queue.length > 0 || this.#sending !== undefined) return
    const run = this.#onFlushed
    this.#onFlushed = undefined
    run?.()
  }
}

/** The `Call` that a handler receives. */
export class ServedCall implements Call {
  readonly #call: IncomingCall

  constructor(call: IncomingCall) {
    this.#call = call
  }

  get from(): string {
    return this.#call.session.name
  }

  get deadline(): number | undefined {
    return this.#call.deadlineWall
  }

  get signal(): AbortSignal {
    return this.#call.signal
  }

  get attempt(): number {
    return this.#call.attempt
  }

  get key(): string | undefined {
    return this.#call.key
  }

  get streams(): boolean {
    return this.#call.isStream
  }

  emit(chunk: unknown): Promise<void> {
    const call = this.#call
    const sent: Promise<void> = call.emit(chunk).catch((error: unknown) => {
      // If the handler does not await `emit`, a caller that leaves would cause an unhandled rejection.
      if (!call.isAwaited) sent.catch(() => undefined)
      throw error
    })
    return sent
  }
}
