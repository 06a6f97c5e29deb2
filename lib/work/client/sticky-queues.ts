import type { Clock } from '../../common/time/clock.js'
import type { Random } from '../../common/pure/random.js'
import type { EndpointChooser } from '../routing/chooser.js'
import { maxFrameBytes, frameHeadBytes } from '../wire/frame.js'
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

/** Keeps one queue for each sticky routing key that has unsettled calls. A queue is removed when it becomes empty. */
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
 * immediately. Otherwise, they are sent in rounds of one frame each. The worker reads a frame in a single event loop
 * iteration, so no slot can become free between two calls in the frame. Each round is followed by a probe, whose
 * response arrives after all of that round's rejections.
 *
 * Ordering doesn't depend on the probe, because a rejected call is never resent if a later call may have been admitted.
 */
export class StickyQueue implements OrderedCallQueue {
  readonly #deps: StickyQueueDeps
  readonly #onEmpty: () => void
  /** The unsettled calls, ordered by `sequence`. */
  readonly #calls = new Set<OutgoingCall>()
  #lastSequence = 0
  /** The highest `sequence` of any call whose attempt has finished and may have been executed. */
  #executedSequence = 0
  #lastSent: OutgoingCall | undefined
  /**
   * The call whose input is still being sent in fragments. Later calls wait for it, because the worker would admit a
   * small call first.
   */
  #uploadingCall: OutgoingCall | undefined
  /** Cancels the scheduled sending of the next round (batch) of calls. Undefined if no round is scheduled. */
  #cancelWait: (() => void) | undefined
  /**
   * `#sentInRound` is the number of calls sent since the last round (batch) started, and `#requeuedInRound` is how many
   * of those failed and were requeued.
   */
  #sentInRound = 0
  #requeuedInRound = 0
  /** The maximum number of calls to send in one round (batch). */
  #windowSize = Infinity
  /** The number of consecutive rounds in which every call was requeued. */
  #failedRounds = 0
  #delayMs = 0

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
    if (this.#isHolding) return
    const endpoint = chooser.choose(call)
    if (endpoint === undefined) return this.#deps.giveUp(call)
    const mayOvertake =
      this.#lastSent?.session !== undefined && endpoint.pressure >= 1 && chooser.hasMultipleCandidates(call)
    if (mayOvertake) this.#awaitRejections()
    else this.#send(call, endpoint)
  }

  heldCalls(): OutgoingCall[] {
    return [...this.#calls].filter(({ isHeld }) => isHeld)
  }

  requeue(call: OutgoingCall, failure: AttemptFailure): void {
    call.isHeld = true
    this.#requeuedInRound++
    if (failure.kind === 'lost') this.#executedSequence = Math.max(this.#executedSequence, call.sequence)
    this.#delayMs = Math.max(this.#delayMs, this.#getRetryDelay(call, failure))
    if (call === this.#uploadingCall) this.#uploadingCall = undefined
    this.#scheduleNextRound()
  }

  uploaded(call: OutgoingCall): void {
    if (call !== this.#uploadingCall) return
    this.#uploadingCall = undefined
    this.#scheduleNextRound()
  }

  remove(call: OutgoingCall): void {
    this.#calls.delete(call)
    if (!call.isHeld) this.#executedSequence = Math.max(this.#executedSequence, call.sequence)
    if (this.#calls.size > 0) return this.uploaded(call)
    this.#cancelWait?.()
    this.#onEmpty()
  }

  get #isHolding(): boolean {
    return this.#cancelWait !== undefined || this.#uploadingCall !== undefined
  }

  #send(call: OutgoingCall, endpoint: Endpoint): void {
    call.isHeld = false
    this.#sentInRound++
    this.#lastSent = call
    if (call.input !== undefined) this.#uploadingCall = call
    this.#deps.send(call, endpoint)
  }

  #getRetryDelay(call: OutgoingCall, failure: AttemptFailure): number {
    const { random } = this.#deps
    if (failure.kind === 'lost') return backoffMs(call.lostAttempts, random)
    if (!isUnavailable(failure)) return 0
    const ms = Math.max(failure.kind === 'refused' ? failure.retryAfterMs : 0, 2 ** this.#failedRounds)
    return Math.min(ms, maxDelayMs) * (0.5 + random.unit() / 2)
  }

  /**
   * Schedules the next round of calls. This first waits for the end of the current event loop iteration, because the
   * frame being read may contain more rejections, which can make it unnecessary to probe the worker.
   */
  #scheduleNextRound(): void {
    if (!this.#isHolding) this.#cancelWait = this.#deps.clock.soon(() => this.#awaitRejections())
  }

  #awaitRejections(): void {
    const session = this.#lastSent?.session
    if (session === undefined) return this.#delayRound()
    let isWaiting = true
    const cancel = (): void => {
      isWaiting = false
      cancelTimer()
    }
    const end = (): void => {
      if (!isWaiting) return
      cancel()
      this.#delayRound()
    }
    const cancelTimer = this.#deps.clock.after(maxDelayMs, end)
    this.#cancelWait = cancel
    session.probe(end)
  }

  #delayRound(): void {
    if (this.#delayMs === 0) this.#sendRound()
    else this.#cancelWait = this.#deps.clock.after(this.#delayMs, () => this.#sendRound())
  }

  #sendRound(): void {
    this.#adaptWindow()
    let admittedSequence = this.#executedSequence
    for (const { isHeld, sequence } of this.#calls) if (!isHeld) admittedSequence = Math.max(admittedSequence, sequence)
    let frameBytes = frameHeadBytes
    // `#cancelWait` is still set, so a call that is made during this loop isn't sent immediately. It is appended to
    // `#calls`, where the loop reaches it.
    for (const call of this.#calls) {
      if (!call.isHeld) continue
      if (this.#sentInRound >= this.#windowSize || this.#uploadingCall !== undefined) break
      const endpoint = this.#deps.chooser.choose(call)
      // A call fails instead of being resent if a later call may have been admitted on the same worker. The exception
      // is a retry after a lost attempt, which the caller has allowed by marking the call idempotent.
      const isOvertaken =
        call.sequence < admittedSequence && call.lostAttempts === 0 && endpoint?.peer === call.endpoint?.peer
      if (endpoint === undefined || isOvertaken) {
        this.#deps.giveUp(call)
        continue
      }
      if (this.#sentInRound === 0 && this.#calls.size > 1) this.#deps.sessions.find(endpoint.peer)?.flush()
      frameBytes += call.message.length
      if (frameBytes > maxFrameBytes && endpoint.pressure >= 1) break
      this.#send(call, endpoint)
    }
    this.#cancelWait = undefined
    if (this.#sentInRound > 0 && this.#calls.size > 0) this.#scheduleNextRound()
  }

  /**
   * Sets the window size to the number of calls that the worker admitted in the last round, or doubles it if the worker
   * admitted all of them.
   */
  #adaptWindow(): void {
    const admitted = this.#sentInRound - this.#requeuedInRound
    this.#windowSize = this.#requeuedInRound > 0 ? Math.max(1, admitted) : this.#windowSize * 2
    this.#failedRounds = this.#requeuedInRound > 0 && admitted <= 0 ? this.#failedRounds + 1 : 0
    this.#sentInRound = 0
    this.#requeuedInRound = 0
    this.#delayMs = 0
  }
}
