/**
 * Removes the `stack` property from every error, and every copy of an error, within a thrown value. Other strings are
 * left unchanged.
 */
import { inspect, types } from 'node:util'
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'

/**
 * The size limit for encoding an error's `data` in order to inspect it. This is the highest allowed `maxPayloadBytes`,
 * and the code that sends the error applies the actual limit.
 */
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

/**
 * Removes stack traces from an error's `data`. It examines the encoded form, because only that shows what would leave
 * the process, for example after `toJSON` is applied.
 */
export function withoutStacks(data: unknown): unknown {
  if (typeof data !== 'object' || data === null) return data
  let bytes: Uint8Array
  try {
    bytes = toOwnedBytes(encodeValue(data, maxDataBytes))
  } catch {
    // Data that can't be encoded is never sent, so it can't leak a stack trace.
    return data
  }
  const hasFrames = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).includes('    at ')
  try {
    return hasFrames ? removeStacks(decodeValue(bytes)) : data
  } catch {
    return undefined
  }
}

/** Removes stack traces from a decoded value, which is always a tree of built-in types. */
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

/**
 * Whether a property is a stack trace. Checks the value as well as the key, because user data may have an unrelated
 * field named `stack`.
 */
function isStack(key: unknown, item: unknown): boolean {
  return key === 'stack' && typeof item === 'string' && stackFramePattern.test(item)
}

/** Formats an object's content as a string, without stack traces unless `withStack` is true. */
export function inspectValue(value: unknown, withStack: boolean): string {
  return inspect(withStack ? value : toPrintable(value, 0), inspectOptions)
}

/**
 * Returns a version of the value for which `util.inspect` prints no stack traces. If necessary, this is a copy of the
 * part that `inspect` displays.
 */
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
  // Copy other objects only if necessary, because a copy of a `Date` or a `URL` would be empty.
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

/** Whether `inspect` prints content that isn't accessible through the object's properties. */
function hasHiddenContent(value: object): boolean {
  const { isPromise, isProxy, isMapIterator, isSetIterator } = types
  return value instanceof WeakRef || [isPromise, isProxy, isMapIterator, isSetIterator].some((is) => is(value))
}

function isObject(value: unknown): value is object {
  return Object(value) === value
}
