import { TelepathineError } from '../../common/errors.js'
import type { PeerPort } from '../../peer/port.js'
import { Deadlines } from '../../common/time/deadlines.js'
import { MessageKind, Refusal } from '../wire/frame.js'
import type { IncomingCall } from './incoming.js'
import type { Replies } from './replies.js'

/** Counters of the calls to this peer, and current numbers. */
export interface ServerCounts {
  /** Calls and jobs begun. */
  served: number
  /** Calls refused because a service was full. */
  busy: number
  /** Messages about calls that are unknown or over. */
  late: number
  /** Calls and jobs that run or wait. */
  inflight: number
  /** Bytes of the inputs that wait or arrive. */
  heldBytes: number
}

/** The calls to this peer that are not over: their deadlines, and the ways in which they end. */
export class ActiveCalls {
  readonly #counts: ServerCounts
  readonly #replies: Replies
  readonly #deadlines: Deadlines<IncomingCall>

  constructor(port: PeerPort, counts: ServerCounts, replies: Replies) {
    this.#counts = counts
    this.#replies = replies
    this.#deadlines = new Deadlines(port.clock, (call) => this.#expire(call))
  }

  /** Drops the call when its deadline has passed. */
  watchDeadline(call: IncomingCall): void {
    this.#deadlines.add(call)
  }

  stop(): void {
    this.#deadlines.stop()
  }

  /** The caller no longer waits. Aborts the call, unless others have joined it. */
  drop(call: IncomingCall, reason: TelepathineError): void {
    const { state, service } = call
    this.leave(call)
    if (state === 'joined') {
      const { leader } = call
      leader?.followers?.delete(call)
      if (leader?.isOver === true && leader.followers?.size === 0) leader.abort(reason)
      return
    }
    if (state === 'arriving') {
      this.#counts.heldBytes -= call.pieces?.bytes ?? 0
    } else if (call.followers !== undefined && call.followers.size > 0) {
      return
    } else if (state === 'waiting') {
      service.slots.leave(call)
      this.#counts.inflight--
      this.#counts.heldBytes -= call.input?.length ?? 0
      if (call.key !== undefined) service.idempotent.failed(call.key, call)
      call.state = 'done'
      this.removeFinished(call)
    }
    call.abort(reason)
  }

  /** The outcome was sent, or no caller waits for it. */
  leave(call: IncomingCall): void {
    const { session, serial } = call
    if (session.incoming.get(serial) === call) {
      session.incoming.delete(call)
      session.pieces.cancel(MessageKind.outputPiece, serial)
    }
    if (call.isPush && call.state !== 'done') return
    if (!call.isOver) {
      call.isOver = true
      this.#deadlines.remove(call)
    }
    this.removeFinished(call)
  }

  /** Removes a call from its service when the handler has finished and no caller waits. */
  removeFinished(call: IncomingCall): void {
    if (call.state !== 'done' || !(call.isOver || call.isPush)) return
    const { service } = call
    if (service.calls.delete(call) && service.calls.size === 0) service.onEmpty()
  }

  /** The caller notices by its own clock that the deadline has passed. */
  #expire(call: IncomingCall): void {
    if (call.state === 'waiting') this.#replies.refuse(call.session, call.serial, Refusal.expired)
    this.drop(call, new TelepathineError('ERR_TIMEOUT', 'the deadline of the call has passed'))
  }
}
