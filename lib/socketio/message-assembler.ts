import { readParts } from './frame.js'

/**
 * For the message size limit, each part of a message except the last is treated as having at least this many bytes, so
 * that many tiny parts can't exhaust memory. Well-behaved peers send larger parts.
 */
const minCountedPartBytes = 32 * 1024

/**
 * Reassembles the messages from one remote peer, which arrive split into numbered parts. Each message is delivered
 * once, in order.
 */
export class MessageAssembler {
  readonly #maxBytes: number
  readonly #deliver: (message: Buffer) => void
  /** The sequence number of the last message part that arrived in order, or 0 before a stream has started. */
  #lastReceivedSequence = 0
  /** The parts received so far for an incomplete message. */
  #parts: Buffer[] = []
  #bytes = 0

  constructor(maxBytes: number, deliver: (message: Buffer) => void) {
    this.#maxBytes = maxBytes
    this.#deliver = deliver
  }

  get lastReceivedSequence(): number {
    return this.#lastReceivedSequence
  }

  /** Adds the message parts in a frame. Returns false if the frame is malformed or a message is too large. */
  addFrame(first: number, frame: Buffer): boolean {
    let number = first
    let isTooLarge = false
    const isWellFormed = readParts(frame, (bytes, isLast, isStart) => {
      const isNext = isStart
        ? number > this.#lastReceivedSequence
        : this.#lastReceivedSequence > 0 && number === this.#lastReceivedSequence + 1
      if (isNext && !this.#addPart(number, bytes, isLast, isStart)) isTooLarge = true
      number++
    })
    return isWellFormed && !isTooLarge
  }

  #addPart(number: number, bytes: Buffer, isLast: boolean, isStart: boolean): boolean {
    if (isStart) this.#clear()
    this.#lastReceivedSequence = number
    this.#bytes += isLast ? bytes.length : Math.max(bytes.length, minCountedPartBytes)
    const fits = this.#bytes <= this.#maxBytes
    // Skip the rest of a message that is too large.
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
