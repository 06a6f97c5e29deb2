import type { Clock } from '../../common/time/clock.js'
import type { Random } from '../../common/pure/random.js'
import type { EndpointChooser } from '../routing/chooser.js'
import { maxFrameBytes, frameHeaderBytes } from '../wire/frame.js'
import type { OrderedCallQueue, OutgoingCall } from './outgoing.js'
import { type AttemptFailure, backoffMs, isUnavailable } from './retry.js'
import type { Endpoint } from '../routing/service-registry.js'
import type { PeerSessions } from '../wire/session.js'

/** Maximum delay before a call is resent, and maximum time to wait for a probe response. */
const maxDelayMs = 1_000

/** The dependencies of the sticky routing queues, which the client provides. */
export interface StickyQueueDeps {
  readonly clock: Clock
  readonly random: Random
  readonly chooser: EndpointChooser
  readonly sessions: PeerSessions
  send(call: OutgoingCall, endpoint: Endpoint): void
  /** Fails a call with the error from its last attempt, or with `ERR_NO_WORKER` if there was none. */
  giveUp(call: OutgoingCall): void
}

/** Keeps one queue for each sticky routing key that has pending calls. A queue is removed when it becomes empty. */
export class StickyQueues {
  readonly #deps: StickyQueueDeps
  readonly #queues = new Map<string, StickyQueue>()

  constructor(deps: StickyQueueDeps) {
    this.#deps = deps
  }

  /** Sends a call after all earlier calls with the same key. */
  add(call: OutgoingCall, key: string): void {
    const {
      service,
      routing: { target = '' },
    } = call.spec
    const id = `${service}\0${target}\0${key}`
    let queue = this.#queues.get(id)
    if (queue === undefined) {
      queue = new StickyQueue(this.#deps, () => this.#queues.delete(id))
      this.#queues.set(id, queue)
    }
    queue.add(call)
  }

  /** Returns the calls that are waiting to be sent. */
  heldCalls(): OutgoingCall[] {
    return [...this.#queues.values()].flatMap((queue) => queue.heldCalls())
  }
}

/**
 * Sends the calls for one routing key in order, and holds them back while their worker is full or unreachable.
 *
 * A worker admits calls as they arrive, without acknowledging them. While it has free slots, calls are sent
 * immediately. Otherwise, they are sent in batches of one frame each. The worker reads a frame in a single event loop
 * iteration, so no slot can become free between two calls in the frame. A batch is followed by a probe, whose response
 * arrives after all of that batch's rejections.
 *
 * Ordering doesn't depend on the probe, because a rejected call isn't resent to the same worker if a later call might
 * have been admitted.
 */
export class StickyQueue implements OrderedCallQueue {
  readonly #deps: StickyQueueDeps
  readonly #onEmpty: () => void
  /** The pending calls, ordered by `sequence`. */
  readonly #calls = new Set<OutgoingCall>()
  #lastSequence = 0
  /** The highest sequence number among the calls that are no longer in flight and may have been executed. */
  #maxExecutedSequence = 0
  #lastSentCall: OutgoingCall | undefined
  /**
   * The call whose large input is still being sent in fragments. Later calls wait until the upload ends, because a
   * small call would otherwise overtake this one.
   */
  #uploadingCall: OutgoingCall | undefined
  /** Cancels the wait before the next batch of calls is sent. Undefined if no batch is scheduled. */
  #cancelWait: (() => void) | undefined
  /**
   * `#sentInBatch` is the number of calls sent since the last batch started. `#requeuedInBatch` is how many of those
   * calls failed and were requeued.
   */
  #sentInBatch = 0
  #requeuedInBatch = 0
  /** The maximum number of calls to send in one batch. */
  #windowSize = Infinity
  /** The number of consecutive batches in which every call was requeued. */
  #failedBatches = 0
  #retryDelayMs = 0

  constructor(deps: StickyQueueDeps, onEmpty: () => void) {
    this.#deps = deps
    this.#onEmpty = onEmpty
  }

  add(call: OutgoingCall): void {
    const { chooser } = this.#deps
    call.stickyQueue = this
    call.sequence = ++this.#lastSequence
    call.isHeld = true
    this.#calls.add(call)
    if (this.#isSendingPaused) return
    const endpoint = chooser.choose(call)
    if (endpoint === undefined) return this.#deps.giveUp(call)
    const mayOvertake =
      this.#lastSentCall?.session !== undefined && endpoint.utilization >= 1 && chooser.hasMultipleCandidates(call)
    if (mayOvertake) this.#awaitRejections()
    else this.#send(call, endpoint)
  }

  heldCalls(): OutgoingCall[] {
    return [...this.#calls].filter(({ isHeld }) => isHeld)
  }

  requeue(call: OutgoingCall, failure: AttemptFailure): void {
    call.isHeld = true
    this.#requeuedInBatch++
    if (failure.kind === 'lost') this.#maxExecutedSequence = Math.max(this.#maxExecutedSequence, call.sequence)
    this.#retryDelayMs = Math.max(this.#retryDelayMs, this.#getRetryDelay(call, failure))
    if (call === this.#uploadingCall) this.#uploadingCall = undefined
    this.#scheduleNextBatch()
  }

  onUploadEnded(call: OutgoingCall): void {
    if (call !== this.#uploadingCall) return
    this.#uploadingCall = undefined
    this.#scheduleNextBatch()
  }

  remove(call: OutgoingCall): void {
    this.#calls.delete(call)
    if (!call.isHeld) this.#maxExecutedSequence = Math.max(this.#maxExecutedSequence, call.sequence)
    if (this.#calls.size > 0) return this.onUploadEnded(call)
    this.#cancelWait?.()
    this.#onEmpty()
  }

  get #isSendingPaused(): boolean {
    return this.#cancelWait !== undefined || this.#uploadingCall !== undefined
  }

  #send(call: OutgoingCall, endpoint: Endpoint): void {
    call.isHeld = false
    this.#sentInBatch++
    this.#lastSentCall = call
    if (call.input !== undefined) this.#uploadingCall = call
    this.#deps.send(call, endpoint)
  }

  #getRetryDelay(call: OutgoingCall, failure: AttemptFailure): number {
    const { random } = this.#deps
    if (failure.kind === 'lost') return backoffMs(call.lostAttempts, random)
    if (!isUnavailable(failure)) return 0
    const ms = Math.max(failure.kind === 'refused' ? failure.retryAfterMs : 0, 2 ** this.#failedBatches)
    return Math.min(ms, maxDelayMs) * (0.5 + random.unit() / 2)
  }

  /**
   * Schedules the next batch of calls. It first waits for the end of this event loop iteration, because the incoming
   * frame might contain more rejections, which can make a probe unnecessary.
   */
  #scheduleNextBatch(): void {
    if (!this.#isSendingPaused) this.#cancelWait = this.#deps.clock.soon(() => this.#awaitRejections())
  }

  #awaitRejections(): void {
    const session = this.#lastSentCall?.session
    if (session === undefined) return this.#sendBatchAfterDelay()
    let isWaiting = true
    const cancel = (): void => {
      isWaiting = false
      cancelTimer()
    }
    const end = (): void => {
      if (!isWaiting) return
      cancel()
      this.#sendBatchAfterDelay()
    }
    const cancelTimer = this.#deps.clock.after(maxDelayMs, end)
    this.#cancelWait = cancel
    session.probe(end)
  }

  #sendBatchAfterDelay(): void {
    if (this.#retryDelayMs === 0) this.#sendBatch()
    else this.#cancelWait = this.#deps.clock.after(this.#retryDelayMs, () => this.#sendBatch())
  }

  #sendBatch(): void {
    this.#adaptWindow()
    let admittedSequence = this.#maxExecutedSequence
    for (const { isHeld, sequence } of this.#calls) if (!isHeld) admittedSequence = Math.max(admittedSequence, sequence)
    let frameBytes = frameHeaderBytes
    // `#cancelWait` is still set, so a call that is made during this loop isn't sent immediately. It is appended to
    // `#calls`, where the loop reaches it.
    for (const call of this.#calls) {
      if (!call.isHeld) continue
      if (this.#sentInBatch >= this.#windowSize || this.#uploadingCall !== undefined) break
      const endpoint = this.#deps.chooser.choose(call)
      // A call fails instead of being resent if a later call may have been admitted on the same worker. The exception
      // is a retry after a lost attempt, which the caller has allowed by marking the call idempotent.
      const isOvertaken =
        call.sequence < admittedSequence && call.lostAttempts === 0 && endpoint?.peer === call.endpoint?.peer
      if (endpoint === undefined || isOvertaken) {
        this.#deps.giveUp(call)
        continue
      }
      if (this.#sentInBatch === 0 && this.#calls.size > 1) this.#deps.sessions.find(endpoint.peer)?.flush()
      frameBytes += call.message.length
      if (frameBytes > maxFrameBytes && endpoint.utilization >= 1) break
      this.#send(call, endpoint)
    }
    this.#cancelWait = undefined
    if (this.#sentInBatch > 0 && this.#calls.size > 0) this.#scheduleNextBatch()
  }

  /**
   * Adjusts the batch size limit. If the worker admitted the whole last batch, the limit doubles. Otherwise, it drops
   * to the number of calls admitted, but not below 1.
   */
  #adaptWindow(): void {
    const admitted = this.#sentInBatch - this.#requeuedInBatch
    this.#windowSize = this.#requeuedInBatch > 0 ? Math.max(1, admitted) : this.#windowSize * 2
    this.#failedBatches = this.#requeuedInBatch > 0 && admitted <= 0 ? this.#failedBatches + 1 : 0
    this.#sentInBatch = 0
    this.#requeuedInBatch = 0
    this.#retryDelayMs = 0
  }
}
