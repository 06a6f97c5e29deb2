import { readParts } from './frame.js'

/** A part counts as at least this much, so that many tiny ones cannot fill the memory. Peers send larger ones. */
const minCountedPartBytes = 32 * 1024

/** Joins the parts from one other peer to messages. Each message is delivered once, in order. */
export class MessageAssembler {
  readonly #maxBytes: number
  readonly #deliver: (message: Buffer) => void
  /** Number of the latest part that arrived in order; 0 before a start. */
  #received = 0
  /** The parts so far of a message that is not complete. */
  #parts: Buffer[] = []
  #bytes = 0

  constructor(maxBytes: number, deliver: (message: Buffer) => void) {
    this.#maxBytes = maxBytes
    this.#deliver = deliver
  }

  get received(): number {
    return this.#received
  }

  /** Takes the parts of a frame. Returns false when it is malformed or a message is too large. */
  addFrame(first: number, frame: Buffer): boolean {
    let number = first
    let isTooLarge = false
    const isWellFormed = readParts(frame, (bytes, isLast, isStart) => {
      const isNext = isStart ? number > this.#received : this.#received > 0 && number === this.#received + 1
      if (isNext && !this.#add(number, bytes, isLast, isStart)) isTooLarge = true
      number++
    })
    return isWellFormed && !isTooLarge
  }

  #add(number: number, bytes: Buffer, isLast: boolean, isStart: boolean): boolean {
    if (isStart) this.#clear()
    this.#received = number
    this.#bytes += isLast ? bytes.length : Math.max(bytes.length, minCountedPartBytes)
    const fits = this.#bytes <= this.#maxBytes
    // the rest of a message that is too large is skipped
    if (!fits) this.#parts = []
    else if (!isLast) this.#parts.push(bytes)
    if (!isLast) return fits
    const message = this.#parts.length === 0 ? bytes : Buffer.concat([...this.#parts, bytes])
    this.#clear()
    if (fits) this.#deliver(message)
    return fits
  }

  #clear(): void {
    this.#parts = []
    this.#bytes = 0
  }
}
