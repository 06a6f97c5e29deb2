import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import type { Clock } from '../../common/time/clock.js'
import { decodeValue, encodeValue, ownBytes } from '../../common/codec/values.js'
import { type MessageKind, pieceBytesMax } from './frame.js'

/** How a value is written; the numbers are on the wire. Large `Buffer`s and `Uint8Array`s are sent without a copy. */
export const Form = { encoded: 0, buffer: 1, bytes: 2 } as const

export type Form = (typeof Form)[keyof typeof Form]

export function formOf(value: unknown): Form {
  if (!(value instanceof Uint8Array) || value.length <= pieceBytesMax) return Form.encoded
  const { constructor } = value
  return constructor === Buffer ? Form.buffer : constructor === Uint8Array ? Form.bytes : Form.encoded
}

/** A value that was encoded earlier, so that later changes to it do not show. It can stand for an input or a result. */
export class EncodedValue {
  readonly bytes: Uint8Array

  /** @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE` */
  static of(value: unknown, bytesMax: number): EncodedValue {
    return new EncodedValue(ownBytes(encodeValue(value, bytesMax)))
  }

  constructor(bytes: Uint8Array) {
    this.bytes = bytes
  }

  /** Returns a copy of the value. @throws TelepathineError `ERR_VALUE` */
  decode(): unknown {
    return decodeValue(this.bytes)
  }
}

/**
 * Encodes a value. The bytes may lie in scratch memory, which the next encoding overwrites, or be the value itself.
 *
 * @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE`
 */
export function encodePayload(value: unknown, form: Form, bytesMax: number): BorrowedBytes {
  const isEncoded = value instanceof EncodedValue
  if (form === Form.encoded && !isEncoded) return encodeValue(value, bytesMax)
  const bytes = isEncoded ? value.bytes : (value as Uint8Array)
  if (bytes.length <= bytesMax) return bytes
  throw new TelepathineError('ERR_TOO_LARGE', `value must have at most ${bytesMax} bytes, got ${bytes.length}`)
}

/** @throws TelepathineError `ERR_VALUE` */
export function decodePayload(bytes: Uint8Array, form: number, at: number, end: number): unknown {
  if (form === Form.encoded) return decodeValue(bytes, at, end)
  const offset = bytes.byteOffset + at
  return form === Form.buffer
    ? Buffer.from(bytes.buffer, offset, end - at)
    : new Uint8Array(bytes.buffer, offset, end - at)
}

/** Bytes of a value that a receiver acknowledges at the latest. Earlier releases wait for so many. */
const ackBytesMax = 4 * pieceBytesMax
/** Bytes per acknowledgement: few enough that the window never runs dry. */
const ackBytes = 2 * pieceBytesMax

/**
 * Limits the unacknowledged bytes of pieces for one peer, as small messages wait behind them.
 *
 * Twice what arrives within the shortest round trip is enough to keep a connection busy; more would only wait in
 * buffers. BBR sizes its window in the same way. The round trip is measured anew whenever nothing is on its way.
 */
class Window {
  bytes = thresholds.windowBytesMin
  unackedBytes = 0
  readonly #clock: Pick<Clock, 'now'>
  #ackedBytes = 0
  #shortestMs = Infinity
  /** A piece whose round trip is being measured: it has arrived once `end` bytes are acknowledged. */
  #timed: { readonly sentAt: number; readonly ackedBefore: number; readonly end: number } | undefined

  constructor(clock: Pick<Clock, 'now'>) {
    this.#clock = clock
  }

  get isOpen(): boolean {
    return this.unackedBytes < this.bytes
  }

  sent(bytes: number): void {
    if (this.unackedBytes === 0) {
      this.#timed = undefined
      this.#shortestMs = Infinity
    }
    this.unackedBytes += bytes
    const end = this.#ackedBytes + this.unackedBytes
    this.#timed ??= { sentAt: this.#clock.now(), ackedBefore: this.#ackedBytes, end }
  }

  acked(bytes: number): void {
    this.unackedBytes -= bytes
    this.#ackedBytes += bytes
    const timed = this.#timed
    if (timed === undefined || this.#ackedBytes < timed.end) return
    this.#timed = undefined
    const tookMs = Math.max(0.01, this.#clock.now() - timed.sentAt)
    this.#shortestMs = Math.min(this.#shortestMs, tookMs)
    const arrived = ((this.#ackedBytes - timed.ackedBefore) / tookMs) * this.#shortestMs
    const { windowBytesMin, windowBytesMax } = thresholds
    if (2 * arrived > windowBytesMin) crossings.windowBytesMin++
    if (2 * arrived > windowBytesMax) crossings.windowBytesMax++
    this.bytes = Math.min(Math.max(windowBytesMin, 2 * arrived), windowBytesMax)
  }

  /** These bytes will not be acknowledged, or long after their arrival. */
  forget(bytes: number): void {
    this.#timed = undefined
    this.unackedBytes -= bytes
  }
}

/** Sends one piece of a large value. */
export type SendPiece = (kind: MessageKind, serial: number, offset: number, isLast: boolean, bytes: Uint8Array) => void

interface Transfer {
  readonly kind: MessageKind
  readonly serial: number
  readonly value: Uint8Array
  readonly onSent: () => void
  sentBytes: number
  ackedBytes: number
}

/**
 * Sends large values to one peer in pieces, one piece of each value in turn. Holds no more values than there are calls
 * between the peers.
 */
export class PieceSender {
  readonly #send: SendPiece
  readonly #window: Window
  #transfers: Transfer[] = []
  #turn = 0

  constructor(clock: Pick<Clock, 'now'>, send: SendPiece) {
    this.#window = new Window(clock)
    this.#send = send
  }

  /** Begins to send a value. Calls `onSent` when all of it has arrived. */
  add(kind: MessageKind, serial: number, value: Uint8Array, onSent: () => void): void {
    this.#transfers.push({ kind, serial, value, onSent, sentBytes: 0, ackedBytes: 0 })
    this.#pump()
  }

  /** The receiver has acknowledged `bytes` more bytes. */
  acked(kind: MessageKind, serial: number, bytes: number): void {
    const transfer = this.#find(kind, serial)
    if (transfer === undefined) return
    const count = Math.min(bytes, transfer.sentBytes - transfer.ackedBytes)
    transfer.ackedBytes += count
    const isComplete = transfer.ackedBytes === transfer.value.length
    if (isComplete) this.#window.forget(count)
    else this.#window.acked(count)
    if (isComplete) {
      this.#remove(transfer)
      transfer.onSent()
    }
    this.#pump()
  }

  /** Stops sending a value. */
  cancel(kind: MessageKind, serial: number): void {
    const transfer = this.#find(kind, serial)
    if (transfer === undefined) return
    this.#remove(transfer)
    this.#pump()
  }

  /** Stops sending all values of a kind, as pieces may be lost with their connection. Returns the calls' serials. */
  cancelAll(kind: MessageKind): number[] {
    const cancelled = this.#transfers.filter((transfer) => transfer.kind === kind)
    for (const transfer of cancelled) this.#remove(transfer)
    return cancelled.map(({ serial }) => serial)
  }

  #find(kind: MessageKind, serial: number): Transfer | undefined {
    return this.#transfers.find((each) => each.serial === serial && each.kind === kind)
  }

  #remove(transfer: Transfer): void {
    if (transfer.sentBytes > transfer.ackedBytes) this.#window.forget(transfer.sentBytes - transfer.ackedBytes)
    this.#transfers = this.#transfers.filter((each) => each !== transfer)
  }

  #pump(): void {
    for (;;) {
      const { isOpen } = this.#window
      // a few pieces of each of many values can fill the window, and no receiver would acknowledge any
      if (!isOpen && this.#transfers.some(isAckDue)) return
      const unsent = this.#transfers.filter(({ sentBytes, value }) => sentBytes < value.length)
      const transfer = unsent[isOpen ? this.#turn++ % Math.max(1, unsent.length) : 0]
      if (transfer === undefined) return
      const offset = transfer.sentBytes
      const piece = transfer.value.subarray(offset, offset + pieceBytesMax)
      transfer.sentBytes += piece.length
      this.#window.sent(piece.length)
      this.#send(transfer.kind, transfer.serial, offset, transfer.sentBytes === transfer.value.length, piece)
    }
  }
}

/** Whether the receiver acknowledges more of a value once it has what was sent. */
function isAckDue({ sentBytes, ackedBytes, value }: Transfer): boolean {
  return sentBytes === value.length || sentBytes - ackedBytes >= ackBytesMax
}

/** Collects the pieces of one large value. */
export class PieceReceiver {
  /** Bytes that have arrived. */
  bytes = 0
  isComplete = false
  readonly #pieces: Uint8Array[] = []
  #unackedBytes = 0

  /** Takes a piece. Returns false when it does not continue the value, as an earlier piece was lost. */
  take(offset: number, isLast: boolean, piece: Uint8Array): boolean {
    if (offset !== this.bytes || this.isComplete) return false
    this.isComplete = isLast
    this.#pieces.push(piece)
    this.bytes += piece.length
    this.#unackedBytes += piece.length
    return true
  }

  /** The number of bytes to acknowledge now, or 0. The last bytes are acknowledged once the value is assembled. */
  ack(isAssembled = false): number {
    if (this.isComplete ? !isAssembled : this.#unackedBytes < ackBytes) return 0
    const count = this.#unackedBytes
    this.#unackedBytes = 0
    return count
  }

  /** Joins the pieces over several turns of the event loop, so that other work does not wait for long. */
  assemble(clock: Clock, done: (value: Uint8Array) => void): void {
    const value = Buffer.allocUnsafeSlow(this.bytes)
    let at = 0
    let next = 0
    const copy = (): void => {
      for (const end = at + thresholds.assembledBytesMax; at < end && next < this.#pieces.length; next++) {
        const piece = this.#pieces[next] as Uint8Array
        value.set(piece, at)
        at += piece.length
      }
      if (next === this.#pieces.length) return done(value)
      crossings.assembledBytesMax++
      clock.soon(copy)
    }
    copy()
  }
}
