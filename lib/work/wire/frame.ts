import { versions } from '../../gossip/capabilities.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/**
 * Frames of the call protocol. A frame holds the messages that one peer has for another at the end of a turn of its
 * event loop. Numbers are big endian.
 *
 *     frame:    magic u8 | version u8 | sender's incarnation u32 | receiver's incarnation u32, 0 for any | messages …
 *     message:  kind u8 | length u24 | serial u32 | as many bytes
 *
 * The incarnations, reduced to 32 bits, keep a restarted peer from taking messages for its predecessor. The serial
 * identifies a call among those of one caller in one incarnation.
 */

/** The first byte of a frame. Gossip messages begin with another. */
export const magic = 0x77
const version = versions.calls[1]

export const frameHeadBytes = 10
export const messageHeadBytes = 8

/** Largest frame. A connection takes it as one unit, so frames stay in order. */
export const maxFrameBytes = 64 * 1024

/** Largest value within its own message. A larger one follows in pieces of this size. */
export const maxFragmentBytes = 48 * 1024

/** Kinds of messages; the numbers are on the wire. Those below {@link firstFromWorker} come from the caller. */
export const MessageKind = {
  call: 1,
  cancel: 2,
  /** The caller has room for this many more bytes of chunks. */
  credit: 3,
  inputFragment: 4,
  /** This many bytes of output pieces have arrived. */
  outputAck: 5,
  /** After a lost connection: does the worker still have these calls? */
  verifyRunning: 6,
  /** Asks for the worker's load. */
  probe: 7,
  /** The worker has taken a push. Final. */
  accept: 16,
  /** The worker has not begun the call and will not, for a {@link Refusal}. */
  reject: 17,
  /** Final. */
  result: 18,
  /** The handler threw. Final. */
  failure: 19,
  /** One of several values. */
  chunk: 20,
  /** A piece of a result, a failure or a chunk. */
  outputFragment: 21,
  /** This many bytes of input pieces have arrived. */
  inputAck: 22,
  /** After a lost connection: does the caller still wait for these calls? */
  verifyAwaited: 23,
  /** Answers a probe. */
  load: 24,
  /** The number of a stream's chunks that were sent before the output that follows. */
  position: 25,
  /** A load advert without statistics, for a peer with the addition `loads`; see `server/advertiser.ts`. */
  advert: 26,
} as const

export type MessageKind = (typeof MessageKind)[keyof typeof MessageKind]

const firstWorkerMessageKind = 16

export function isFromWorker(kind: number): boolean {
  return kind >= firstWorkerMessageKind
}

/** Why a call is refused. The numbers are on the wire, the names in `telepathine:serve:refused`. */
export const RejectionReason = {
  /** All slots are taken, and the queue is full. */
  busy: 1,
  /** The service is being withdrawn. */
  draining: 2,
  /** The worker has no such service. */
  unknown: 3,
  /** The handler denies this caller. */
  denied: 4,
  /** The idempotency key was used with another input. */
  keyReused: 5,
  tooLarge: 6,
  /** The input is not an encoded value. */
  malformed: 7,
  /** The call was not begun: its deadline has passed, or is too near. */
  expired: 8,
  /** The worker has no record of the call, or lost part of it. It may have been executed. */
  lost: 9,
} as const

export type RejectionReason = (typeof RejectionReason)[keyof typeof RejectionReason]

/** A worker's load, as each reply reports it. */
export interface LoadReport {
  /** Rises with each report, so that the latest wins. */
  readonly stamp: number
  /** Calls that run or wait at the worker. */
  readonly inflight: number
}

/** Flag of a reply: its value follows in pieces. The bits above it hold the value's `Form`. */
export const replyFragmentedFlag = 1
export const replyFormShift = 1

/** A reply begins with flags and the load. */
export const replyHeadBytes = 9
export const rejectionBytes = 13

const maxU32 = 2 ** 32 - 1

/** An incarnation reduced to 32 bits; never 0. */
export function incarnation32(incarnation: number): number {
  return (incarnation % maxU32) + 1
}

/** @param receiver 0 while its incarnation is unknown */
export function frameHead(sender: number, receiver: number): Buffer {
  const head = Buffer.allocUnsafe(frameHeadBytes)
  head[0] = magic
  head[1] = version
  head.writeUInt32BE(sender, 2)
  head.writeUInt32BE(receiver, 6)
  return head
}

/** A message with room for `bytes` bytes of content. */
export function newMessage(kind: MessageKind, serial: number, bytes: number): Buffer {
  const message = Buffer.allocUnsafe(messageHeadBytes + bytes)
  message[0] = kind
  message[1] = bytes >>> 16
  message[2] = bytes >>> 8
  message[3] = bytes
  writeU32(message, 4, serial)
  return message
}

/** A reply with room for `bytes` bytes after its head. */
export function replyMessage(
  kind: MessageKind,
  serial: number,
  load: LoadReport,
  flags: number,
  bytes: number,
): Buffer {
  const message = newMessage(kind, serial, replyHeadBytes + bytes)
  message[messageHeadBytes] = flags
  writeU32(message, messageHeadBytes + 1, load.stamp)
  writeU32(message, messageHeadBytes + 5, load.inflight)
  return message
}

export function rejectionMessage(serial: number, load: LoadReport, why: RejectionReason, retryAfterMs: number): Buffer {
  const message = replyMessage(MessageKind.reject, serial, load, why, rejectionBytes - replyHeadBytes)
  writeU32(message, messageHeadBytes + replyHeadBytes, Math.min(Math.round(retryAfterMs), maxU32))
  return message
}

/** A message whose content is one number. */
export function countMessage(kind: MessageKind, serial: number, count: number): Buffer {
  const message = newMessage(kind, serial, 4)
  writeU32(message, messageHeadBytes, count)
  return message
}

/** Messages that list the serials of these calls, as many as it takes. */
export function serialsMessages(kind: MessageKind, calls: readonly { readonly serial: number }[]): Buffer[] {
  const messages: Buffer[] = []
  const { maxListedSerials } = thresholds
  for (let first = 0; first < calls.length; first += maxListedSerials) {
    if (first > 0) crossings.maxListedSerials++
    const listed = calls.slice(first, first + maxListedSerials)
    const message = newMessage(kind, 0, listed.length * 4)
    listed.forEach(({ serial }, i) => writeU32(message, messageHeadBytes + i * 4, serial))
    messages.push(message)
  }
  return messages
}

export function readSerials(frame: Uint8Array, at: number, end: number): number[] {
  const serials: number[] = []
  for (; at + 4 <= end; at += 4) serials.push(readU32(frame, at))
  return serials
}

/** The head of a piece of a value; `bytes` bytes of the piece follow it. `offset` counts the bytes before them. */
export function fragmentHead(
  kind: MessageKind,
  serial: number,
  offset: number,
  isLast: boolean,
  bytes: number,
): Buffer {
  const message = newMessage(kind, serial, 5)
  const length = 5 + bytes
  message[1] = length >>> 16
  message[2] = length >>> 8
  message[3] = length
  message[messageHeadBytes] = isLast ? 1 : 0
  writeU32(message, messageHeadBytes + 1, offset)
  return message
}

export function writeU32(bytes: Buffer, at: number, n: number): void {
  bytes[at] = n >>> 24
  bytes[at + 1] = n >>> 16
  bytes[at + 2] = n >>> 8
  bytes[at + 3] = n
}

export function readU32(bytes: Uint8Array, at: number): number {
  return ((bytes[at]! << 24) | (bytes[at + 1]! << 16) | (bytes[at + 2]! << 8) | bytes[at + 3]!) >>> 0
}

/** The incarnations in a frame's head; undefined when the bytes are no frame of this protocol. */
export function readFrameHead(frame: Uint8Array): { sender: number; receiver: number } | undefined {
  if (frame.length < frameHeadBytes || frame[0] !== magic || frame[1] !== version) return undefined
  const sender = readU32(frame, 2)
  return sender === 0 ? undefined : { sender, receiver: readU32(frame, 6) }
}

/** A message that has arrived. Its content lies in the frame, between `at` and `end`. */
export interface Message {
  readonly frame: Buffer
  /** A {@link MessageKind}, or a kind of a later release. */
  readonly kind: number
  readonly serial: number
  readonly at: number
  readonly end: number
}

/**
 * Calls `take` for each message of a frame. Returns false when the rest is malformed or `take` returns false; earlier
 * messages have taken effect.
 */
export function readMessages(frame: Buffer, handle: (message: Message) => boolean): boolean {
  let at = frameHeadBytes
  while (at < frame.length) {
    if (frame.length - at < messageHeadBytes) return false
    const end = at + messageHeadBytes + ((frame[at + 1]! << 16) | (frame[at + 2]! << 8) | frame[at + 3]!)
    if (end > frame.length) return false
    if (!handle({ frame, kind: frame[at]!, serial: readU32(frame, at + 4), at: at + messageHeadBytes, end }))
      return false
    at = end
  }
  return true
}
