import { TelepathineError } from '../common/errors.js'
import { decodeValue } from '../common/codec/values.js'
import { maxEventBytes } from './names.js'

/** A message, as passed to {@link NCAgent} listeners. */
export interface NCPacket<T = unknown> {
  /** The channel that the message was emitted on. */
  readonly channel: string
  /** The `broadcast` argument passed to {@link NCAgent.emit}. It doesn't affect routing. */
  readonly broadcast: boolean
  /** The event name. */
  readonly event: string
  /** The event's payload. */
  readonly data: T
}

/**
 * The kinds of frames sent over the sockets. A `message` frame has this layout:
 *
 * ```
 * kind (u8) = message | broadcast (u8) | channel: length (u8), UTF-8 | event: length (u16), UTF-8 | data
 * ```
 *
 * A server that shuts down gracefully sends a `closing` frame last. This tells the agent that its unacknowledged
 * messages weren't accepted, and are safe to resend.
 *
 * Messages between servers use the same format. Servers read only the channel, and agents with a matching listener
 * decode the rest.
 */
export const frameKinds = { hello: 1, welcome: 2, message: 3, acknowledged: 4, missed: 5, closing: 6 } as const

/** Maximum size of a message's encoded data: 8 MiB. */
export const maxDataBytes = 8 * 1024 * 1024
/** Maximum size of a frame, in bytes. */
export const maxFrameBytes = maxDataBytes + maxEventBytes + 1_024

/** Encodes a message's header, which precedes its data. */
export function encodeHeader(channel: string, event: string, broadcast = false): Buffer {
  const channelBytes = Buffer.from(channel)
  const eventBytes = Buffer.from(event)
  const header = Buffer.allocUnsafeSlow(5 + channelBytes.length + eventBytes.length)
  header[0] = frameKinds.message
  header[1] = broadcast ? 1 : 0
  header[2] = channelBytes.length
  header.set(channelBytes, 3)
  const at = header.writeUInt16BE(eventBytes.length, 3 + channelBytes.length)
  header.set(eventBytes, at)
  return header
}

/**
 * Returns the offsets at which a message's channel and event name end, or undefined if the frame isn't a valid message.
 */
export function parseMessageOffsets(frame: Uint8Array): { channelEnd: number; eventEnd: number } | undefined {
  const channelEnd = 3 + (frame[2] ?? 0)
  const eventEnd = channelEnd + 2 + ((frame[channelEnd] ?? 0) << 8) + (frame[channelEnd + 1] ?? 0)
  const fits = frame[0] === frameKinds.message && frame[1]! <= 1 && channelEnd > 3
  return fits && eventEnd > channelEnd + 2 && eventEnd < frame.length ? { channelEnd, eventEnd } : undefined
}

/** Reads a message's channel. `channelEnd` comes from {@link parseMessageOffsets}. */
export function readChannel(frame: Uint8Array, channelEnd: number): string {
  return readString(frame, 3, channelEnd)
}

/** Reads a message's event name. Both offsets come from {@link parseMessageOffsets}. */
export function readEventName(frame: Uint8Array, channelEnd: number, eventEnd: number): string {
  return readString(frame, channelEnd + 2, eventEnd)
}

/**
 * Decodes a message.
 * @throws TelepathineError `ERR_VALUE` if the frame isn't a valid message
 */
export function decodePacket(frame: Uint8Array): NCPacket {
  const parts = parseMessageOffsets(frame)
  if (parts === undefined) throw new TelepathineError('ERR_VALUE', `not a message: ${frame.length} bytes`)
  const { channelEnd, eventEnd } = parts
  return {
    channel: readChannel(frame, channelEnd),
    broadcast: frame[1] === 1,
    event: readEventName(frame, channelEnd, eventEnd),
    data: decodeValue(frame, eventEnd),
  }
}

/** Maximum length of a printed packet, in characters. */
const maxPrintedLength = 4_096

/** Formats a packet for the console as a single line of JSON, with terminal control characters escaped. */
export function formatPacket(packet: NCPacket): string {
  const line = JSON.stringify(packet, (_, value: unknown) =>
    typeof value === 'bigint' ? `${value}n` : value,
  ).replaceAll(/[\u007f-\u009f\u2028\u2029]/g, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`)
  if (line.length <= maxPrintedLength) return line
  return `${line.slice(0, maxPrintedLength)}… (${line.length} characters)`
}

/** Encodes a `hello` or `welcome` frame, whose body is JSON. */
export function encodeHandshake(kind: number, handshake: object): Buffer {
  return Buffer.concat([Buffer.of(kind), Buffer.from(JSON.stringify(handshake))])
}

/** Decodes a frame created by {@link encodeHandshake}. Returns undefined if it is invalid or of a different kind. */
export function decodeHandshake(kind: number, frame: Uint8Array): Record<string, unknown> | undefined {
  if (frame[0] !== kind || frame.length > 4_096) return undefined
  try {
    const handshake: unknown = JSON.parse(readString(frame, 1, frame.length))
    return typeof handshake === 'object' && handshake !== null ? (handshake as Record<string, unknown>) : undefined
  } catch {
    return undefined
  }
}

/** Encodes an `acknowledged` or `missed` frame, whose body is a number. */
export function encodeCount(kind: number, count: number): Buffer {
  const frame = Buffer.allocUnsafe(5)
  frame[0] = kind
  frame.writeUInt32BE(count, 1)
  return frame
}

/** Decodes a frame created by {@link encodeCount}. Returns 0 if it is invalid. */
export function decodeCount(frame: Uint8Array): number {
  return frame.length === 5 ? new DataView(frame.buffer, frame.byteOffset).getUint32(1) : 0
}

function readString(bytes: Uint8Array, from: number, to: number): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset + from, to - from).toString()
}
