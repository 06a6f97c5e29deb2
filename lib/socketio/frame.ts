/**
 * Frames between the Socket.IO servers of two peers. Numbers are big endian.
 *
 *     frame:  magic u8 | version u8 | sender's incarnation u48 | receiver's incarnation u48 | acknowledged u48
 *             | number of the first part u48 | parts …
 *     part:   last (1 bit) | start (1 bit) | length (30 bits) | as many bytes
 *
 * A message is one part or several. All parts for a peer are numbered, so that each arrives once and in order, even if
 * the connection is replaced. `last` marks the end of a message. `start` marks the first part of a stream: the receiver
 * does not wait for earlier ones.
 */

/** The first byte of a frame. Other protocols begin with others. */
export const frameMagic = 0x69
export const version = 1

export const frameHeaderBytes = 26
export const partHeaderBytes = 4

/** Largest frame. A connection takes it as one unit, so frames stay in order. */
export const maxFrameBytes = 64 * 1024
const maxPartBytes = 48 * 1024

const lastBit = 0x8000_0000
const startBit = 0x4000_0000
const lengthMask = 0x3fff_ffff

export interface FrameHeader {
  /** Incarnation of the sending peer. */
  readonly sender: number
  /** Incarnation of the receiving peer; 0 while it is unknown. */
  readonly receiver: number
  /** The latest part of the receiver's stream that has arrived in order; 0 before the first. */
  readonly acknowledged: number
  /** Number of the first part in this frame. */
  readonly first: number
}

export function writeHeader({ sender, receiver, acknowledged, first }: FrameHeader): Buffer {
  const header = Buffer.allocUnsafe(frameHeaderBytes)
  header[0] = frameMagic
  header[1] = version
  header.writeUIntBE(sender, 2, 6)
  header.writeUIntBE(receiver, 8, 6)
  header.writeUIntBE(acknowledged, 14, 6)
  header.writeUIntBE(first, 20, 6)
  return header
}

/** The head of a frame; undefined when the bytes are no frame of this protocol. */
export function readHeader(frame: Buffer): FrameHeader | undefined {
  if (frame.length < frameHeaderBytes || frame[0] !== frameMagic || frame[1] !== version) return undefined
  return {
    sender: frame.readUIntBE(2, 6),
    receiver: frame.readUIntBE(8, 6),
    acknowledged: frame.readUIntBE(14, 6),
    first: frame.readUIntBE(20, 6),
  }
}

/**
 * Cuts a message into parts with their heads. The message begins with {@link partHeadBytes} free bytes, so that a small
 * one is not copied.
 */
export function splitIntoParts(message: Uint8Array, kind?: 'start'): Buffer[] {
  const start = kind === 'start' ? startBit : 0
  const bytes = Buffer.from(message.buffer, message.byteOffset, message.length)
  if (message.length <= maxPartBytes) {
    bytes.writeUInt32BE(lastBit + start + message.length - partHeaderBytes)
    return [bytes]
  }
  const parts: Buffer[] = []
  const step = maxPartBytes - partHeaderBytes
  for (let at = partHeaderBytes; at < bytes.length; at += step) {
    const content = bytes.subarray(at, at + step)
    const part = Buffer.allocUnsafe(partHeaderBytes + content.length)
    const isLast = at + step >= bytes.length
    part.writeUInt32BE((isLast ? lastBit : 0) + (at === partHeaderBytes ? start : 0) + content.length)
    part.set(content, partHeaderBytes)
    parts.push(part)
  }
  return parts
}

/** Whether the first part of a frame begins a stream. */
export function startsStream(frame: Buffer): boolean {
  return frame.length >= frameHeaderBytes + partHeaderBytes && (frame.readUInt32BE(frameHeaderBytes) & startBit) !== 0
}

/** Calls `take` for each part of a frame. Returns false when the rest is malformed. */
export function readParts(frame: Buffer, onPart: (bytes: Buffer, isLast: boolean, isStart: boolean) => void): boolean {
  let at = frameHeaderBytes
  while (at < frame.length) {
    if (frame.length - at < partHeaderBytes) return false
    const header = frame.readUInt32BE(at)
    at += partHeaderBytes
    const end = at + (header & lengthMask)
    if (end > frame.length) return false
    onPart(frame.subarray(at, end), header >= lastBit, (header & startBit) !== 0)
    at = end
  }
  return true
}
