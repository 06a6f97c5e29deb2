import type { TelepathineError } from '../../common/errors.js'
import type { RoutedCall, Routing } from '../routing/chooser.js'
import type { DeadlineItem } from '../../common/time/deadlines.js'
import { MessageKind } from '../wire/frame.js'
import type { HandlerContext } from '../server/handler.js'
import type { FragmentReceiver } from '../wire/fragments.js'
import type { AttemptFailure, AttemptHistory } from './retry.js'
import type { Endpoint } from '../routing/service-registry.js'
import type { PeerSession } from '../wire/session.js'
import type { RequestTrace } from '../tracing.js'

/** Receives the outcome of a call. Exactly one of `done` and `failed` is called, and nothing is called after it. */
export interface ResultSink {
  /**
   * Whether the call is treated as lost as soon as its worker is declared dead, instead of waiting for the worker to
   * recover.
   */
  readonly endsWhenDeclaredDead?: boolean
  /** The trace to use if this request is part of a larger call made by a layer, such as an entity call. */
  readonly trace?: RequestTrace | undefined
  done(value: unknown): void
  failed(error: TelepathineError): void
  /**
   * Receives one value of a stream. The value holds `cost` bytes of flow control credit until
   * {@link RPCClient.returnStreamCredit} is called.
   */
  chunk?(value: unknown, cost: number): void
}

/** The owner of a group of calls, which are counted and stopped together. */
export interface CallOwner {
  pending: number
  /** Called when one of the owner's calls has ended. */
  onCallEnded(): void
}

/** A session with a worker, from the caller's point of view. */
export type WorkerSession = PeerSession<OutgoingCall>

/** Keeps the calls for one routing key in order; see `sticky-queues.ts`. */
export interface OrderedCallQueue {
  /**
   * Called when an attempt has failed. Holds back this call and all later ones until the queue sends its next batch.
   */
  requeue(call: OutgoingCall, failure: AttemptFailure): void
  /** Called when the upload of a call's large input has finished or been abandoned. */
  onUploadEnded(call: OutgoingCall): void
  /** Removes a call that has settled. */
  remove(call: OutgoingCall): void
}

/** The parameters of an outgoing call, which are the same for all attempts. */
export interface CallSpec {
  readonly owner: CallOwner
  readonly service: string
  readonly serviceBytes: Uint8Array
  readonly keyBytes: Uint8Array | undefined
  readonly flags: number
  /** `startedAt` and `dueAt` (the deadline) are on the peer's monotonic clock. */
  readonly startedAt: number
  readonly dueAt: number
  /**
   * True for a push without an explicit timeout. The deadline then only limits the time until the handler starts, at
   * which point the worker sets a new one.
   */
  readonly isDeadlineForAdmissionOnly: boolean
  readonly idempotent: boolean
  readonly routing: Routing
  readonly sink: ResultSink
  readonly signal: AbortSignal | undefined
  /** The handler that made this call. Aborting the handler also aborts the call. */
  readonly parent: HandlerContext | undefined
  readonly trace: RequestTrace | undefined
}

/** A call made by this peer, from its first attempt until it is settled. */
export class OutgoingCall implements DeadlineItem, AttemptHistory, RoutedCall {
  readonly spec: CallSpec
  readonly dueAt: number
  previousInBucket: DeadlineItem | undefined
  nextInBucket: DeadlineItem | undefined
  readonly idempotent: boolean
  isSettled = false
  /** The number of stream chunks received. */
  chunksReceived = 0
  /**
   * How the next output message relates to those already received:
   * - `next`: It is the expected message.
   * - `repeated`: It duplicates an earlier chunk.
   * - `behind`: Earlier output was lost. This state lasts until the lost output has been resent.
   */
  outputOrder: 'next' | 'repeated' | 'behind' = 'next'
  busyRetries = 0
  reroutes = 0
  lostAttempts = 0
  /** The number of the latest attempt, or 0 before the first one. */
  attempt = 0
  /** The session of the current attempt, or undefined between attempts. */
  session: WorkerSession | undefined
  endpoint: Endpoint | undefined
  serial = 0
  /** Whether the current attempt may have reached the network. */
  mayHaveBeenSent = false
  message: Buffer
  /** A large input that is sent in fragments, or undefined if the call message contains the input. */
  readonly input: Uint8Array | undefined
  triedPeers: Set<string> | undefined
  /**
   * Reassembles a large output from its fragments. `outputKind` is the output's message kind, or undefined if the
   * output is a duplicate and will be discarded.
   */
  outputReceiver: FragmentReceiver | undefined
  outputKind: number | undefined = MessageKind.result
  outputFormat = 0
  selectorError: TelepathineError | undefined
  /**
   * These fields are used only for sticky routing. `stickyQueue` is the call's queue, `sequence` is the call's position
   * in that queue, and `isHeld` is true while the call is waiting to be sent.
   */
  stickyQueue: OrderedCallQueue | undefined
  sequence = 0
  isHeld = false
  /** Creates the error from the call's last attempt. It is set while the call is waiting for a retry. */
  createLastError: (() => TelepathineError) | undefined
  /** Called when the signal aborts or the handler that made the call ends. */
  abort: (reason?: unknown) => void = ignore
  /** Cancels the delay before the next attempt, or the wait for probe responses. */
  cancelDelay: (() => void) | undefined
  /**
   * Earlier attempts whose workers are unresponsive but might still respond. Each attempt is represented by a separate
   * `OutgoingCall`, which is registered in that worker's session and whose `original` points to this call.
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
    return this.chunksReceived > 0
  }

  /** Takes over the current attempt of `from`. This call must have no attempt of its own. */
  takeOverAttempt(from: OutgoingCall): void {
    this.session = from.session
    this.endpoint = from.endpoint
    this.serial = from.serial
    this.mayHaveBeenSent = from.mayHaveBeenSent
    this.outputOrder = from.outputOrder
    this.outputReceiver = from.outputReceiver
    this.outputKind = from.outputKind
    this.outputFormat = from.outputFormat
    from.session = from.outputReceiver = undefined
    this.session?.outgoing.delete(from)
    this.session?.outgoing.add(this)
  }
}

function ignore(): void {}
