/**
 * Test values embed their own ID and size, so a reader can tell which write it sees and whether it is intact, without
 * asking the writer.
 */

export const flatShapes = ['number', 'text', 'umlauts', 'bytes', 'record'] as const
export const nestedShapes = ['objects', 'arrays', 'maps', 'sets'] as const

export interface Payload {
  readonly shape: (typeof flatShapes)[number] | (typeof nestedShapes)[number]
  /** The size in bytes, or the depth of a nested shape. */
  readonly size: number
}

/** The size of each process's range of value IDs. The range starts at the process's number multiplied by this. */
export const idsPerProcess = 100_000_000
/** The ID that is reported for a corrupted value, or one that no test program created. */
export const corruptId = -1

const headBytes = 12

export function createValue(id: number, { shape, size }: Payload): unknown {
  switch (shape) {
    case 'number':
      return id
    case 'text':
      return createString(id, size, 'x')
    case 'umlauts':
      return createString(id, size >> 1, 'ü')
    case 'bytes':
      return createBuffer(id, size)
    case 'record':
      return { at: new Date(id), body: createBuffer(id, size) }
    default: {
      let value: unknown = id
      for (let depth = 0; depth < size; depth++) value = wrappers[shape](value)
      return value
    }
  }
}

/** Returns a value's ID, or {@link corruptId} if the value isn't intact. */
export function getValueId(value: unknown): number {
  if (typeof value === 'number') return value
  if (typeof value === 'string') {
    const [id = NaN, length = NaN] = value.split(' ', 2).map(Number)
    const isIntact = length <= value.length && value === createString(id, length, value.includes('ü') ? 'ü' : 'x')
    return isIntact ? id : corruptId
  }
  if (Buffer.isBuffer(value)) {
    if (value.length < headBytes) return corruptId
    const id = value.readDoubleBE(0)
    return value.equals(createBuffer(id, value.length)) ? id : corruptId
  }
  if (Array.isArray(value)) return getValueId(value[0])
  if (value instanceof Map || value instanceof Set) return getValueId(value.values().next().value)
  const { inner, at, body } = Object(value) as Record<string, unknown>
  if (inner !== undefined) return getValueId(inner)
  return at instanceof Date && at.getTime() === getValueId(body) ? at.getTime() : corruptId
}

/** Zeroes a value's buffers, like a program that reuses them. */
export function overwriteBuffers(value: unknown): void {
  if (Buffer.isBuffer(value)) value.fill(0)
  else if (typeof value === 'object' && value !== null && 'body' in value) overwriteBuffers(value.body)
}

/** Returns an upper bound on the encoded size. */
export function maxEncodedBytes({ shape, size }: Payload): number {
  if (shape === 'number') return 9
  return shape in wrappers ? 16 * size + 9 : size + 64
}

export function isNested({ shape }: Payload): boolean {
  return shape in wrappers
}

const wrappers = {
  objects: (inner: unknown) => ({ inner }),
  arrays: (inner: unknown) => [inner],
  maps: (inner: unknown) => new Map([['inner', inner]]),
  sets: (inner: unknown) => new Set([inner]),
}

function createString(id: number, length: number, filler: string): string {
  return `${id} ${length} `.padEnd(length, filler)
}

function createBuffer(id: number, size: number): Buffer {
  const buffer = Buffer.alloc(Math.max(headBytes, size), id % 251)
  buffer.writeDoubleBE(id, 0)
  buffer.writeUInt32BE(buffer.length, 8)
  return buffer
}
