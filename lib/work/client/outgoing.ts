import type { TelepathineError } from '../../common/errors.js'
import type { RoutedCall, Routing } from '../routing/chooser.js'
import type { Timed } from '../../common/time/deadlines.js'
import { MessageKind } from '../wire/frame.js'
import type { HandlerContext } from '../server/handler.js'
import type { FragmentReceiver } from '../wire/fragments.js'
import type { AttemptFailure, AttemptHistory } from './retry.js'
import type { Endpoint } from '../routing/service-registry.js'
import type { PeerSession } from '../wire/session.js'
import type { RequestTrace } from '../tracing.js'

/** Receives the outcome of a call: either `done` or `failed`, once and last. */
export interface ResultSink {
  /** Whether the call is lost as soon as its worker is declared dead, instead of waiting for the worker. */
  readonly endsWhenDeclaredDead?: boolean
  /** The trace of a layer's call that this request is a part of. */
  readonly trace?: RequestTrace | undefined
  done(value: unknown): void
  failed(error: TelepathineError): void
  /** One of several values; `cost` is the credit that it holds until {@link Client.consumed}. */
  chunk?(value: unknown, cost: number): void
}

/** Owns calls: they are counted and stopped together. */
export interface CallOwner {
  pending: number
  /** A call of the owner has ended. */
  callEnded(): void
}

/** A session as the caller sees it. */
export type WorkerSession = PeerSession<OutgoingCall>

/** Keeps the calls of one key in order; see `sticky-queues.ts`. */
export interface OrderedCallQueue {
  /** An attempt has failed. Holds the call, and all later ones, until the next round. */
  requeue(call: OutgoingCall, failure: AttemptFailure): void
  /** The input of a call is no longer on its way. */
  uploaded(call: OutgoingCall): void
  /** A call is settled. */
  remove(call: OutgoingCall): void
}

/** What a call is made with. */
export interface CallSpec {
  readonly owner: CallOwner
  readonly service: string
  readonly serviceBytes: Uint8Array
  readonly keyBytes: Uint8Array | undefined
  readonly flags: number
  /** These times are on the peer's clock. */
  readonly startedAt: number
  readonly dueAt: number
  /** For a push without a timeout: the worker sets a new deadline when the handler begins. */
  readonly isDeadlineForAdmissionOnly: boolean
  readonly idempotent: boolean
  readonly routing: Routing
  readonly sink: ResultSink
  readonly signal: AbortSignal | undefined
  /** The handler that makes the call, which ends with it. */
  readonly parent: HandlerContext | undefined
  readonly trace: RequestTrace | undefined
}

/** A call made by this peer, from its first attempt until it is settled. */
export class OutgoingCall implements Timed, AttemptHistory, RoutedCall {
  readonly spec: CallSpec
  readonly dueAt: number
  previousTimed: Timed | undefined
  nextTimed: Timed | undefined
  readonly idempotent: boolean
  isSettled = false
  /** Chunks that have arrived. */
  chunks = 0
  /** How the next output fits: it follows a gap, or repeats a chunk. `behind` lasts until the gap is filled. */
  order: 'next' | 'repeated' | 'behind' = 'next'
  busyRetries = 0
  reroutes = 0
  lostAttempts = 0
  /** Number of the latest attempt; 0 before the first. */
  attempt = 0
  /** The session of the current attempt; undefined between attempts. */
  session: WorkerSession | undefined
  endpoint: Endpoint | undefined
  serial = 0
  /** Whether the current attempt may have reached the network. */
  mayHaveBeenSent = false
  message: Buffer
  /** An input that is sent in pieces; undefined when the message contains it. */
  readonly input: Uint8Array | undefined
  tried: Set<string> | undefined
  /** Collects a large output. `outputKind` is undefined for a repeated output, which is discarded. */
  output: FragmentReceiver | undefined
  outputKind: number | undefined = MessageKind.result
  outputForm = 0
  selectorError: TelepathineError | undefined
  /** For a call with a key: its lane, its place there, and whether the lane holds it back. */
  stickyQueue: OrderedCallQueue | undefined
  sequence = 0
  isHeld = false
  /** Creates the error of the last attempt of a held call. */
  lastError: (() => TelepathineError) | undefined
  /** Called when the signal aborts or the handler that made the call ends. */
  abort: (reason?: unknown) => void = ignore
  /** Cancels the pause before the next attempt, or the probes. */
  cancelDelay: (() => void) | undefined
  /**
   * Earlier attempts at silent workers, whose answers still count. Each **standby** takes the call's place in that
   * worker's session, and has the call as its `original`.
   */
  earlierAttempts: Set<OutgoingCall> | undefined
  original: OutgoingCall | undefined

  constructor(spec: CallSpec, message: Buffer, input: Uint8Array | undefined) {
    this.spec = spec
    this.message = message
    this.input = input
    this.dueAt = spec.dueAt
    this.idempotent = spec.idempotent
  }

  get hasOutput(): boolean {
    return this.chunks > 0
  }

  /** Takes over the current attempt of `from`. This call must have no attempt of its own. */
  takeOverAttempt(from: OutgoingCall): void {
    this.session = from.session
    this.endpoint = from.endpoint
    this.serial = from.serial
    this.mayHaveBeenSent = from.mayHaveBeenSent
    this.order = from.order
    this.output = from.output
    this.outputKind = from.outputKind
    this.outputForm = from.outputForm
    from.session = from.output = undefined
    this.session?.outgoing.delete(from)
    this.session?.outgoing.add(this)
  }
}

function ignore(): void {}
