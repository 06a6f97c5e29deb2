/** Removes the `stack` of each error, or copy of one, from a thrown value. Other texts stay as they are. */
import { inspect, types } from 'node:util'
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'

/** The highest `maxPayloadBytes`. The sender of an error applies its own limit. */
const maxDataBytes = 2 ** 30

const stackFramePattern =
  /\n {4,}at (?:<anonymous>(?![ :])|(?!\d).*?(?::\d+:\d|:0x[\da-f]|\((?:<anonymous>|native|index \d+)\)))/

const inspectOptions = {
  depth: 2,
  maxArrayLength: 10,
  maxStringLength: 200,
  breakLength: Infinity,
  compact: true,
  customInspect: false,
} as const

/** The data of an error. Only its encoded form shows what would leave the process, as after a `toJSON`. */
export function withoutStacks(data: unknown): unknown {
  if (typeof data !== 'object' || data === null) return data
  let bytes: Uint8Array
  try {
    bytes = toOwnedBytes(encodeValue(data, maxDataBytes))
  } catch {
    // such data cannot be sent at all
    return data
  }
  const hasFrames = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).includes('    at ')
  try {
    return hasFrames ? removeStacks(decodeValue(bytes)) : data
  } catch {
    return undefined
  }
}

/** A decoded value is a tree of built-in types. */
function removeStacks(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map(removeStacks)
  if (value instanceof Set) return new Set([...value].map(removeStacks))
  if (value instanceof Map) return new Map(removeStackEntries([...value]))
  if (value instanceof Error) return Object.assign(value, { cause: removeStacks(value.cause) })
  const isPlain = Object.prototype.toString.call(value) === '[object Object]'
  return isPlain ? Object.fromEntries(removeStackEntries(Object.entries(value))) : value
}

function removeStackEntries(entries: [unknown, unknown][]): [unknown, unknown][] {
  return entries
    .filter(([key, item]) => !isStack(key, item))
    .map(([key, item]) => [removeStacks(key), removeStacks(item)])
}

/** A program's own field may be called `stack` too. */
function isStack(key: unknown, item: unknown): boolean {
  return key === 'stack' && typeof item === 'string' && stackFramePattern.test(item)
}

/** Describes an object by its content. */
export function inspectValue(value: unknown, withStack: boolean): string {
  return inspect(withStack ? value : toPrintable(value, 0), inspectOptions)
}

/** The value, or a copy of the part that `inspect` shows, in which that finds no stack to print. */
function toPrintable(value: unknown, depth: number): unknown {
  if (!isObject(value) || ArrayBuffer.isView(value)) return value
  const isError = value instanceof Error || types.isNativeError(value)
  if (depth > inspectOptions.depth) return isError ? toStacklessError(value) : value
  const { maxArrayLength } = inspectOptions
  const inner = (item: unknown, at = 0): unknown => (at < maxArrayLength ? toPrintable(item, depth + 1) : item)
  if (Array.isArray(value)) return Object.assign(value.slice(0, maxArrayLength).map(inner), { length: value.length })
  if (types.isSet(value)) return new Set([...value].map(inner))
  if (types.isMap(value)) {
    const entries = [...value].filter(([key, item]) => !isStack(key, item))
    return new Map(entries.map(([key, item], at) => [inner(key, at), inner(item, at)]))
  }
  const copy = isError ? toStacklessError(value) : (Object.create(Reflect.getPrototypeOf(value)) as object)
  // Other objects stay if they can, as the copy of a date or a URL would be empty.
  let needsCopy = isError || hasHiddenContent(value)
  for (const key of Reflect.ownKeys(value)) {
    const field = Reflect.getOwnPropertyDescriptor(value, key) ?? {}
    if (!field.enumerable && !isError) continue
    if (isError ? Object.hasOwn(copy, key) : isStack(key, field.value)) needsCopy = true
    else {
      const item = inner(field.value)
      needsCopy ||= !Object.is(item, field.value)
      Object.defineProperty(copy, key, 'value' in field ? { ...field, value: item } : field)
    }
  }
  return needsCopy ? copy : value
}

function toStacklessError({ name, message }: Error): Error {
  const error = Object.defineProperty(new Error(message), 'name', { value: name })
  return Object.assign(error, { stack: String(error) })
}

/** Whether `inspect` prints more of an object than its properties show. */
function hasHiddenContent(value: object): boolean {
  const { isPromise, isProxy, isMapIterator, isSetIterator } = types
  return value instanceof WeakRef || [isPromise, isProxy, isMapIterator, isSetIterator].some((is) => is(value))
}

function isObject(value: unknown): value is object {
  return Object(value) === value
}
