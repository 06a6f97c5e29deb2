import { invalidArgument } from '../common/arguments.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../common/codec/values.js'

/** Maximum size of an encoded event, in bytes. */
const maxEventBytes = 16 << 20

/** The events that a servent emits itself: the {@link ServentEvents}, plus the standard `EventEmitter` events. */
const reservedEvents = new Set(['listening', 'peer', 'close', 'error', 'newListener', 'removeListener'])

/** Whether an event name is reserved, which means that other servents can't emit it. */
export function isReservedEvent(event: string): boolean {
  return reservedEvents.has(event)
}

/**
 * Encodes an event for the wire.
 * @throws TelepathineError `ERR_KEY` for a reserved or invalid name, `ERR_VALUE`, `ERR_TOO_LARGE`
 */
export function encodeEvent(event: unknown, args: readonly unknown[]): Uint8Array {
  if (typeof event !== 'string' || event === '' || isReservedEvent(event)) {
    const rule = `a string that is neither empty nor ${[...reservedEvents].join(', ')}`
    throw invalidArgument('event', event, rule, 'ERR_KEY')
  }
  return toOwnedBytes(encodeValue([event, args], maxEventBytes))
}

/** Decodes an event. Returns undefined if the bytes are invalid. */
export function decodeEvent(bytes: unknown): [event: string, args: readonly unknown[]] | undefined {
  try {
    const content = bytes instanceof Uint8Array ? decodeValue(bytes) : undefined
    const [event, args] = Array.isArray(content) ? (content as unknown[]) : []
    return typeof event === 'string' && !isReservedEvent(event) && Array.isArray(args) ? [event, args] : undefined
  } catch {
    return undefined
  }
}
