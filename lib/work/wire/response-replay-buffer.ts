import type { Clock } from '../../common/time/clock.js'
import { MessageKind, readU32 } from './frame.js'

/** The caller is asked for a confirmation after this time, or at once for so many bytes. */
const confirmDelayMs = 1_000
const confirmBytes = 32 * 1024
/** Beyond this size, the kept answers are dropped. A broken connection then ends their calls as lost. */
const maxBufferedBytes = 16 << 20

/** A message, or two that must share a frame. */
type BufferedResponse = Uint8Array | readonly [Uint8Array, Uint8Array]

interface ReplaySession {
  post(message: Uint8Array, rest?: Uint8Array): void
  probe(ended: (hasResponded: boolean) => void): void
}

/**
 * Keeps the answers to one caller until they have arrived, and repeats them on a new connection. A process that has
 * blocked writes its results before it can notice that the connection has broken.
 *
 * The caller reads in order, so its answer to a probe confirms all that was posted before.
 */
export class ResponseReplayBuffer {
  readonly #clock: Clock
  readonly #session: ReplaySession
  #recent: BufferedResponse[] = []
  #recentBytes = 0
  /** The answers that the pending probe will confirm. */
  #probed: BufferedResponse[] | undefined
  /** The number of pending probes that confirm at least `confirmBytes`, even if those responses were dropped since. */
  #backlogProbes = 0
  #cancelTimer: (() => void) | undefined

  constructor(clock: Clock, session: ReplaySession) {
    this.#clock = clock
    this.#session = session
  }

  get isEmpty(): boolean {
    return this.#recent.length === 0 && this.#probed === undefined
  }

  /** Whether at least `confirmBytes` of responses are unconfirmed. */
  get hasBacklog(): boolean {
    return this.#backlogProbes > 0 || this.#recentBytes >= confirmBytes
  }

  /** Posts an answer, and keeps it. */
  post(message: Uint8Array, rest?: Uint8Array): void {
    this.#session.post(message, rest)
    this.#recent.push(rest === undefined ? message : [message, rest])
    this.#recentBytes += message.length + (rest?.length ?? 0)
    if (this.#recentBytes > maxBufferedBytes) {
      // These responses can no longer be resent, but a shutdown still needs to know when they have arrived.
      this.#confirm()
      this.clear()
    } else if (this.#probed === undefined) this.#confirmSoon()
  }

  /** The serials of the calls whose last answer is kept. */
  settledSerials(): Set<number> {
    const messages = this.#all().map((response) => (response instanceof Uint8Array ? response : response[1]))
    return new Set(messages.filter(([kind]) => kind !== MessageKind.chunk).map((message) => readU32(message, 4)))
  }

  replay(): void {
    const responses = this.#all()
    this.clear()
    for (const response of responses) {
      if (response instanceof Uint8Array) this.post(response)
      else this.post(...response)
    }
  }

  clear(): void {
    this.#takeRecent()
    this.#probed = undefined
  }

  #all(): BufferedResponse[] {
    return [...(this.#probed ?? []), ...this.#recent]
  }

  #confirmSoon(): void {
    if (this.#recentBytes >= confirmBytes) this.#confirm()
    else if (this.#cancelTimer === undefined) this.#confirmLater()
  }

  #confirmLater(): void {
    this.#cancelTimer = this.#clock.after(confirmDelayMs, () => this.#confirm())
  }

  #confirm(): void {
    const isBacklog = this.#recentBytes >= confirmBytes
    if (isBacklog) this.#backlogProbes++
    const probed = (this.#probed = this.#takeRecent())
    this.#session.probe((hasResponded) => {
      if (isBacklog) this.#backlogProbes--
      if (!hasResponded || this.#probed !== probed) return
      this.#probed = undefined
      if (this.#recent.length > 0) this.#confirmSoon()
    })
  }

  #takeRecent(): BufferedResponse[] {
    const recent = this.#recent
    this.#recent = []
    this.#recentBytes = 0
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    return recent
  }
}
