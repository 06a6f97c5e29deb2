/** Sends and collects the pieces of values that are too large for one message. */
import type { Clock } from '../../common/time/clock.js'
import { type MessageKind, maxFragmentBytes } from './frame.js'
import { SendWindow } from './send-window.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/** Bytes of a value that a receiver acknowledges at the latest. Earlier releases wait for so many. */
const maxAckBytes = 4 * maxFragmentBytes
/** Bytes per acknowledgement: few enough that the window never runs dry. */
const ackBytes = 2 * maxFragmentBytes

/** Sends one piece of a large value. */
export type SendFragment = (
  kind: MessageKind,
  serial: number,
  offset: number,
  isLast: boolean,
  bytes: Uint8Array,
) => void

interface Transfer {
  readonly kind: MessageKind
  readonly serial: number
  readonly value: Uint8Array
  readonly onSent: () => void
  readonly announce: (() => void) | undefined
  sentBytes: number
  ackedBytes: number
}

/**
 * Sends large values to one peer in pieces, one piece of each value in turn. Holds no more values than there are calls
 * between the peers.
 */
export class FragmentSender {
  readonly #send: SendFragment
  readonly #window: SendWindow
  #transfers: Transfer[] = []
  #roundRobinIndex = 0

  constructor(clock: Pick<Clock, 'now'>, send: SendFragment) {
    this.#window = new SendWindow(clock)
    this.#send = send
  }

  /**
   * Begins to send a value. Calls `onSent` when all of it has arrived.
   *
   * @param announce posts the message that precedes the pieces, also for each {@link restartAll}
   */
  add(kind: MessageKind, serial: number, value: Uint8Array, onSent: () => void, announce?: () => void): void {
    this.#transfers.push({ kind, serial, value, onSent, announce, sentBytes: 0, ackedBytes: 0 })
    announce?.()
    this.#sendPending()
  }

  /** The receiver has acknowledged `bytes` more bytes. */
  acked(kind: MessageKind, serial: number, bytes: number): void {
    const transfer = this.#find(kind, serial)
    if (transfer === undefined) return
    const count = Math.min(bytes, transfer.sentBytes - transfer.ackedBytes)
    transfer.ackedBytes += count
    const isComplete = transfer.ackedBytes === transfer.value.length
    if (isComplete) this.#window.discard(count)
    else this.#window.acked(count)
    if (isComplete) {
      this.#remove(transfer)
      transfer.onSent()
    }
    this.#sendPending()
  }

  /** Stops sending a value. */
  cancel(kind: MessageKind, serial: number): void {
    const transfer = this.#find(kind, serial)
    if (transfer === undefined) return
    this.#remove(transfer)
    this.#sendPending()
  }

  /** Stops sending all values of a kind, as pieces may be lost with their connection. Returns the calls' serials. */
  cancelAll(kind: MessageKind): number[] {
    const cancelled = this.#transfers.filter((transfer) => transfer.kind === kind)
    for (const transfer of cancelled) this.#remove(transfer)
    return cancelled.map(({ serial }) => serial)
  }

  /** Sends all values of a kind again from their beginning. */
  restartAll(kind: MessageKind): void {
    for (const transfer of this.#transfers) {
      if (transfer.kind !== kind) continue
      if (transfer.sentBytes > transfer.ackedBytes) this.#window.discard(transfer.sentBytes - transfer.ackedBytes)
      transfer.sentBytes = transfer.ackedBytes = 0
      transfer.announce?.()
    }
    this.#sendPending()
  }

  /** The values of a kind that are on their way, and whether all their pieces were posted. */
  inFlight(kind: MessageKind): { serial: number; isPosted: boolean }[] {
    const transfers = this.#transfers.filter((transfer) => transfer.kind === kind)
    return transfers.map(({ serial, sentBytes, value }) => ({ serial, isPosted: sentBytes === value.length }))
  }

  #find(kind: MessageKind, serial: number): Transfer | undefined {
    return this.#transfers.find((each) => each.serial === serial && each.kind === kind)
  }

  #remove(transfer: Transfer): void {
    if (transfer.sentBytes > transfer.ackedBytes) this.#window.discard(transfer.sentBytes - transfer.ackedBytes)
    this.#transfers = this.#transfers.filter((each) => each !== transfer)
  }

  #sendPending(): void {
    for (;;) {
      const { isOpen } = this.#window
      // Sending stops only if an acknowledgement is due. A few pieces of many values could otherwise fill the window,
      // and no receiver would ever acknowledge them.
      if (!isOpen && this.#transfers.some(isAckDue)) return
      const unsent = this.#transfers.filter(({ sentBytes, value }) => sentBytes < value.length)
      const transfer = unsent[isOpen ? this.#roundRobinIndex++ % Math.max(1, unsent.length) : 0]
      if (transfer === undefined) return
      const offset = transfer.sentBytes
      const fragment = transfer.value.subarray(offset, offset + maxFragmentBytes)
      transfer.sentBytes += fragment.length
      this.#window.sent(fragment.length)
      this.#send(transfer.kind, transfer.serial, offset, transfer.sentBytes === transfer.value.length, fragment)
    }
  }
}

/** Whether the receiver acknowledges more of a value once it has what was sent. */
function isAckDue({ sentBytes, ackedBytes, value }: Transfer): boolean {
  return sentBytes === value.length || sentBytes - ackedBytes >= maxAckBytes
}

/** Collects the pieces of one large value. */
export class FragmentReceiver {
  /** Bytes that have arrived. */
  bytes = 0
  isComplete = false
  readonly #fragments: Uint8Array[] = []
  #unackedBytes = 0

  /** Takes a piece. Returns false when it does not continue the value, as an earlier piece was lost. */
  append(offset: number, isLast: boolean, fragment: Uint8Array): boolean {
    if (offset !== this.bytes || this.isComplete) return false
    this.isComplete = isLast
    this.#fragments.push(fragment)
    this.bytes += fragment.length
    this.#unackedBytes += fragment.length
    return true
  }

  /** The number of bytes to acknowledge now, or 0. The last bytes are acknowledged once the value is assembled. */
  ack(): number {
    return this.isComplete || this.#unackedBytes < ackBytes ? 0 : this.lastAck()
  }

  /** All bytes that are not acknowledged yet. */
  lastAck(): number {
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
      for (const end = at + thresholds.maxAssembledBytes; at < end && next < this.#fragments.length; next++) {
        const fragment = this.#fragments[next] as Uint8Array
        value.set(fragment, at)
        at += fragment.length
      }
      if (next === this.#fragments.length) return done(value)
      crossings.maxAssembledBytes++
      clock.soon(copy)
    }
    copy()
  }
}
