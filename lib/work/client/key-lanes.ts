import type { Clock } from '../../common/time/clock.js'
import type { Random } from '../../common/pure/random.js'
import type { EndpointChooser } from '../routing/chooser.js'
import { frameBytesMax, frameHeadBytes } from '../wire/frame.js'
import type { Lane, OutgoingCall } from './outgoing.js'
import { type AttemptFailure, backoffMs, isUnavailable } from './retry.js'
import type { Endpoint } from '../routing/service-registry.js'
import type { PeerSessions } from '../wire/session.js'

/** Longest pause before a call is sent again, and longest wait for the answer to a probe. */
const pauseMsMax = 1_000

/** What the lanes need of the client. */
export interface LaneDeps {
  readonly clock: Clock
  readonly random: Random
  readonly chooser: EndpointChooser
  readonly sessions: PeerSessions
  send(call: OutgoingCall, endpoint: Endpoint): void
  /** Fails a call with the error of its last attempt, or for lack of a worker. */
  giveUp(call: OutgoingCall): void
}

/** The lanes of the keys that have unsettled calls. Bounded by those calls. */
export class KeyLanes {
  readonly #deps: LaneDeps
  readonly #lanes = new Map<string, KeyLane>()

  constructor(deps: LaneDeps) {
    this.#deps = deps
  }

  /** Sends a call after the earlier ones of its key. */
  add(call: OutgoingCall, key: string): void {
    const {
      service,
      routing: { target = '' },
    } = call.spec
    const id = `${service}\0${target}\0${key}`
    let lane = this.#lanes.get(id)
    if (lane === undefined) {
      lane = new KeyLane(this.#deps, () => this.#lanes.delete(id))
      this.#lanes.set(id, lane)
    }
    lane.add(call)
  }

  /** The calls that wait to be sent. */
  held(): OutgoingCall[] {
    return [...this.#lanes.values()].flatMap((lane) => lane.held())
  }
}

/**
 * Sends the calls of one key in order, and holds them while their worker is full or out of reach.
 *
 * A worker admits calls as they arrive, and acknowledges none. While it has free slots, calls are sent at once.
 * Otherwise they go in rounds of one frame. The worker reads a frame in one turn, so no slot frees up between two of
 * its calls. A probe follows each round, and its answer arrives after all refusals of that round.
 *
 * The order does not depend on the probe: a refused call is never sent again if a later one may have been admitted.
 */
export class KeyLane implements Lane {
  readonly #deps: LaneDeps
  readonly #onEmpty: () => void
  /** Unsettled calls, ordered by `place`. */
  readonly #calls = new Set<OutgoingCall>()
  #lastPlace = 0
  /** The highest `place` of any call whose attempt has finished and may have been executed. */
  #executedPlace = 0
  #lastSent: OutgoingCall | undefined
  /** A call whose input is still on its way in pieces. The worker would admit a later, small one first. */
  #uploading: OutgoingCall | undefined
  /** Cancels the wait for the next round; undefined while none is due. */
  #cancelWait: (() => void) | undefined
  /** Calls sent since the last round started, and how many of them were requeued. */
  #sent = 0
  #returned = 0
  /** Maximum number of calls per round. */
  #window = Infinity
  /** Consecutive rounds in which every call was requeued. */
  #failedRounds = 0
  #pauseMs = 0

  constructor(deps: LaneDeps, onEmpty: () => void) {
    this.#deps = deps
    this.#onEmpty = onEmpty
  }

  add(call: OutgoingCall): void {
    const { chooser } = this.#deps
    call.lane = this
    call.place = ++this.#lastPlace
    call.isHeld = true
    this.#calls.add(call)
    if (this.#isHolding) return
    const endpoint = chooser.choose(call)
    if (endpoint === undefined) return this.#deps.giveUp(call)
    const mayOvertake = this.#lastSent?.session !== undefined && endpoint.pressure >= 1 && chooser.hasChoice(call)
    if (mayOvertake) this.#awaitRefusals()
    else this.#send(call, endpoint)
  }

  held(): OutgoingCall[] {
    return [...this.#calls].filter(({ isHeld }) => isHeld)
  }

  putBack(call: OutgoingCall, failure: AttemptFailure): void {
    call.isHeld = true
    this.#returned++
    if (failure.kind === 'lost') this.#executedPlace = Math.max(this.#executedPlace, call.place)
    this.#pauseMs = Math.max(this.#pauseMs, this.#pauseAfter(call, failure))
    if (call === this.#uploading) this.#uploading = undefined
    this.#continueSoon()
  }

  uploaded(call: OutgoingCall): void {
    if (call !== this.#uploading) return
    this.#uploading = undefined
    this.#continueSoon()
  }

  remove(call: OutgoingCall): void {
    this.#calls.delete(call)
    if (!call.isHeld) this.#executedPlace = Math.max(this.#executedPlace, call.place)
    if (this.#calls.size > 0) return this.uploaded(call)
    this.#cancelWait?.()
    this.#onEmpty()
  }

  get #isHolding(): boolean {
    return this.#cancelWait !== undefined || this.#uploading !== undefined
  }

  #send(call: OutgoingCall, endpoint: Endpoint): void {
    call.isHeld = false
    this.#sent++
    this.#lastSent = call
    if (call.input !== undefined) this.#uploading = call
    this.#deps.send(call, endpoint)
  }

  #pauseAfter(call: OutgoingCall, failure: AttemptFailure): number {
    const { random } = this.#deps
    if (failure.kind === 'lost') return backoffMs(call.losses, random)
    if (!isUnavailable(failure)) return 0
    const ms = Math.max(failure.kind === 'refused' ? failure.retryAfterMs : 0, 2 ** this.#failedRounds)
    return Math.min(ms, pauseMsMax) * (0.5 + random.unit() / 2)
  }

  /** Waits for the end of the turn, as further refusals of the same frame may make a probe needless. */
  #continueSoon(): void {
    if (!this.#isHolding) this.#cancelWait = this.#deps.clock.soon(() => this.#awaitRefusals())
  }

  #awaitRefusals(): void {
    const session = this.#lastSent?.session
    if (session === undefined) return this.#pause()
    let isWaiting = true
    const cancel = (): void => {
      isWaiting = false
      cancelTimer()
    }
    const end = (): void => {
      if (!isWaiting) return
      cancel()
      this.#pause()
    }
    const cancelTimer = this.#deps.clock.after(pauseMsMax, end)
    this.#cancelWait = cancel
    session.probe(end)
  }

  #pause(): void {
    if (this.#pauseMs === 0) this.#round()
    else this.#cancelWait = this.#deps.clock.after(this.#pauseMs, () => this.#round())
  }

  #round(): void {
    this.#adaptWindow()
    let admittedPlace = this.#executedPlace
    for (const { isHeld, place } of this.#calls) if (!isHeld) admittedPlace = Math.max(admittedPlace, place)
    let frameBytes = frameHeadBytes
    // `cancelWait` is still set, so calls that are made meanwhile join the end of this loop
    for (const call of this.#calls) {
      if (!call.isHeld) continue
      if (this.#sent >= this.#window || this.#uploading !== undefined) break
      const endpoint = this.#deps.chooser.choose(call)
      // By marking a call idempotent, the caller has allowed a retry after a lost attempt.
      const isOvertaken = call.place < admittedPlace && call.losses === 0 && endpoint?.peer === call.endpoint?.peer
      if (endpoint === undefined || isOvertaken) {
        this.#deps.giveUp(call)
        continue
      }
      if (this.#sent === 0 && this.#calls.size > 1) this.#deps.sessions.find(endpoint.peer)?.flush()
      frameBytes += call.message.length
      if (frameBytes > frameBytesMax && endpoint.pressure >= 1) break
      this.#send(call, endpoint)
    }
    this.#cancelWait = undefined
    if (this.#sent > 0 && this.#calls.size > 0) this.#continueSoon()
  }

  /** Sets the window to the number of calls admitted in the last round, or doubles it if all were admitted. */
  #adaptWindow(): void {
    const admitted = this.#sent - this.#returned
    this.#window = this.#returned > 0 ? Math.max(1, admitted) : this.#window * 2
    this.#failedRounds = this.#returned > 0 && admitted <= 0 ? this.#failedRounds + 1 : 0
    this.#sent = 0
    this.#returned = 0
    this.#pauseMs = 0
  }
}
