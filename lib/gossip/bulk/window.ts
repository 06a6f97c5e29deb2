/** Calls wait behind all that a connection holds, so a window should pass the link in about this time. */
const windowMs = 500
/** A burst can pass a narrow link at once, so one measurement is trusted only this far. */
const growthMax = 16
/** Largest window. A source sends no more for one request, whatever that asks for. */
export const windowBytesMax = 16 << 20

/** How many bytes a receiver asks of one source at a time. It follows the speed at which the last ones arrived. */
export class Window {
  readonly #bytesMin: number
  #bytes: number
  #isMeasured = false
  /** When the answer began to arrive. The time before is the round trip, which says nothing about the bandwidth. */
  #beganAt: number | undefined
  #timedBytes = 0

  constructor(bytesMin: number) {
    this.#bytes = this.#bytesMin = bytesMin
  }

  get bytes(): number {
    return this.#bytes
  }

  /** Whether the speed of the source has limited the window yet. */
  get isMeasured(): boolean {
    return this.#isMeasured
  }

  /** A part of the answer has arrived. */
  arrived(bytes: number, now: number): void {
    if (this.#beganAt === undefined) this.#beganAt = now
    else this.#timedBytes += bytes
  }

  /** The answer is complete. A short and quick one leaves the window as it is. */
  end(now: number): void {
    const tookMs = now - (this.#beganAt ?? now)
    const growth = Math.min(growthMax, windowMs / tookMs)
    const bytes = Math.max(this.#timedBytes * growth, tookMs > windowMs ? this.#bytesMin : this.#bytes)
    this.#bytes = Math.min(windowBytesMax, Math.round(bytes))
    this.#isMeasured ||= growth < growthMax
    this.#beganAt = undefined
    this.#timedBytes = 0
  }
}
