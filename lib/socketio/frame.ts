/**
 * The frames exchanged between the Socket.IO servers on two peers. Numbers are big-endian.
 *
 * ```
 * frame:  magic u8 | version u8 | sender's incarnation u48 | receiver's incarnation u48 | acknowledged u48
 *         | sequence number of the first part u48 | parts …
 * part:   last (1 bit) | start (1 bit) | length (30 bits) | that many bytes
 * ```
 *
 * A message consists of one or more parts. All parts sent to a peer are numbered, so that each is delivered once and in
 * order, even if the connection is replaced. `last` marks the end of a message. `start` marks the first part of a
 * stream, and tells the receiver not to wait for earlier parts.
 *
 * A frame without parts is an acknowledgment. If its sequence number isn't 0, it also asks the receiver to acknowledge
 * without the usual delay.
 */

/** The first byte of every frame, which distinguishes it from other protocols' frames. */
export const frameMagic = 0x69
export const frameVersion = 1

export const frameHeaderBytes = 26
export const partHeaderBytes = 4

/**
 * Maximum size of a frame, in bytes. The connection would split a larger frame, which could then arrive out of order.
 */
export const maxFrameBytes = 64 * 1024
const maxPartBytes = 48 * 1024

const lastPartBit = 0x8000_0000
const streamStartBit = 0x4000_0000
const lengthMask = 0x3fff_ffff

export interface FrameHeader {
  /** The sending peer's incarnation. */
  readonly sender: number
  /** The receiving peer's incarnation, or 0 if it isn't known yet. */
  readonly receiver: number
  /** The sequence number of the last message part received in order from the other peer, or 0 if there is none yet. */
  readonly acknowledged: number
  /** The sequence number of the first message part in this frame. */
  readonly first: number
}

export function writeHeader({ sender, receiver, acknowledged, first }: FrameHeader): Buffer {
  const header = Buffer.allocUnsafe(frameHeaderBytes)
  header[0] = frameMagic
  header[1] = frameVersion
  header.writeUIntBE(sender, 2, 6)
  header.writeUIntBE(receiver, 8, 6)
  header.writeUIntBE(acknowledged, 14, 6)
  header.writeUIntBE(first, 20, 6)
  return header
}

/** Parses a frame's header. Returns undefined if the bytes aren't a frame of this protocol. */
export function readHeader(frame: Buffer): FrameHeader | undefined {
  if (frame.length < frameHeaderBytes || frame[0] !== frameMagic || frame[1] !== frameVersion) return undefined
  return {
    sender: frame.readUIntBE(2, 6),
    receiver: frame.readUIntBE(8, 6),
    acknowledged: frame.readUIntBE(14, 6),
    first: frame.readUIntBE(20, 6),
  }
}

/**
 * Splits a message into parts, each with a header. The message must start with {@link partHeaderBytes} reserved bytes,
 * so that a small one doesn't have to be copied.
 */
export function splitIntoParts(message: Uint8Array, kind?: 'start'): Buffer[] {
  const start = kind === 'start' ? streamStartBit : 0
  const bytes = Buffer.from(message.buffer, message.byteOffset, message.length)
  if (message.length <= maxPartBytes) {
    bytes.writeUInt32BE(lastPartBit + start + message.length - partHeaderBytes)
    return [bytes]
  }
  const parts: Buffer[] = []
  const step = maxPartBytes - partHeaderBytes
  for (let at = partHeaderBytes; at < bytes.length; at += step) {
    const content = bytes.subarray(at, at + step)
    const part = Buffer.allocUnsafe(partHeaderBytes + content.length)
    const isLast = at + step >= bytes.length
    part.writeUInt32BE((isLast ? lastPartBit : 0) + (at === partHeaderBytes ? start : 0) + content.length)
    part.set(content, partHeaderBytes)
    parts.push(part)
  }
  return parts
}

/** Whether the first message part in a frame starts a new stream. */
export function startsStream(frame: Buffer): boolean {
  return (
    frame.length >= frameHeaderBytes + partHeaderBytes && (frame.readUInt32BE(frameHeaderBytes) & streamStartBit) !== 0
  )
}

/** Calls `onPart` for each message part in a frame. Returns false if it reaches a malformed part. */
export function readParts(frame: Buffer, onPart: (bytes: Buffer, isLast: boolean, isStart: boolean) => void): boolean {
  let at = frameHeaderBytes
  while (at < frame.length) {
    if (frame.length - at < partHeaderBytes) return false
    const header = frame.readUInt32BE(at)
    at += partHeaderBytes
    const end = at + (header & lengthMask)
    if (end > frame.length) return false
    onPart(frame.subarray(at, end), header >= lastPartBit, (header & streamStartBit) !== 0)
    at = end
  }
  return true
}
