import { describeValue } from '../arguments.js'
import { TelepathineError } from '../errors.js'
import { toLocalRealm } from './realms.js'

/**
 * Maximum nesting depth of a value in MessagePack, which the decoder enforces. An array or object takes one level, a
 * Set, Error or RegExp takes two, and a Map takes three.
 */
export const maxDepth = 100

/** Maximum length of the path to a nested value. It stops an endless chain of `toJSON` calls, which add no depth. */
const maxPathLength = 4 * maxDepth
/**
 * A value that exceeds its limit by at most this much is still encoded, so that the error can report its exact size.
 */
const maxExcessBytes = 1 << 16
/** Nested objects are cached only once the whole value has reached this size, so that small values have no overhead. */
const minValueBytesForCache = 4_096
/** A nested object smaller than this isn't cached unless it had to be converted, because it is quick to check again. */
const minCachedPartBytes = 256
const maxCachedParts = 1 << 16

/** Wraps the entries of a `Map` for encoding, because MessagePack's own map type is used for plain objects. */
export class MapEntries {
  readonly list: readonly unknown[]

  constructor(list: readonly unknown[]) {
    this.list = list
  }
}

/** A nested value that passed the checks at `depth`, and is therefore also valid at any smaller depth. */
interface CachedPart {
  readonly prepared: unknown
  readonly bytes: number
  readonly depth: number
}

/**
 * Converts a value to a form that the encoder can write and the decoder can read. Only the nested values that change,
 * and their containers, are copied.
 *
 * @throws TelepathineError `ERR_VALUE`, naming the nested value that can't be encoded, or `ERR_TOO_LARGE` if the value
 *   is far larger than `maxBytes`
 */
export function prepare(value: unknown, maxBytes: number): unknown {
  if (typeof value === 'string' && value.length <= maxBytes) return toWellFormedString(value)
  const isSmall = typeof value === 'number' || typeof value === 'boolean' || value === undefined || value === null
  return isSmall ? value : new ValuePreparer(maxBytes).prepare(value, 0)
}

export function tooLargeError(bytes: number | string, maxBytes: number): TelepathineError {
  return new TelepathineError('ERR_TOO_LARGE', `value is ${bytes} bytes, but the limit is ${maxBytes}`)
}

class ValuePreparer {
  readonly #path: (string | number)[] = []
  readonly #maxBytes: number
  /**
   * A lower bound on the encoded size so far. It stops the traversal early if the value is too large, which can happen
   * when a small object graph references the same object many times.
   */
  #minEncodedBytes = 0
  #preparedCache: Map<object, CachedPart> | undefined
  /**
   * Whether the traversal is inside the `toJSON` result of an Error or another built-in type. Unsupported values aren't
   * rejected there, or the errors of other libraries could not be sent: functions are encoded as undefined, and any
   * object as a plain object.
   */
  #isLenient = false

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  prepare(value: unknown, depth: number): unknown {
    this.#checkDepth(depth)
    switch (typeof value) {
      case 'string':
        this.#addBytes(1 + value.length)
        return toWellFormedString(value)
      case 'number':
        this.#addBytes(value >> 0 === value || value >>> 0 === value ? 1 : 9)
        return value
      case 'bigint':
        this.#addBytes(BigInt.asIntN(64, value) === value ? 9 : value.toString(16).length >> 1)
        return value
      case 'symbol':
        throw this.#unsupportedValue('a symbol')
      case 'function':
        if (!this.#isLenient) throw this.#unsupportedValue('a function')
        return this.prepare(undefined, depth)
      default:
        if (typeof value === 'object' && value !== null) return this.#prepareCached(value, depth)
        this.#addBytes(1)
        return value
    }
  }

  /**
   * Prepares an object and caches the result, so that an object that is referenced many times is traversed only once.
   */
  #prepareCached(value: object, depth: number): unknown {
    const known = this.#preparedCache?.get(value)
    if (known !== undefined && depth <= known.depth) {
      this.#addBytes(known.bytes)
      return known.prepared
    }
    const before = this.#minEncodedBytes
    const prepared = this.#prepareCompound(value, depth)
    const bytes = this.#minEncodedBytes - before
    if (this.#minEncodedBytes >= minValueBytesForCache && (bytes >= minCachedPartBytes || prepared !== value)) {
      this.#preparedCache ??= new Map()
      if (this.#preparedCache.size === maxCachedParts) this.#preparedCache.clear()
      this.#preparedCache.set(value, { prepared, bytes, depth })
    }
    return prepared
  }

  #prepareCompound(given: object, depth: number): unknown {
    if (Array.isArray(given)) return this.#prepareArray(given, depth)
    if (Object.getPrototypeOf(given) === Object.prototype && !('toJSON' in given))
      return this.#prepareObject(given, depth)
    const value = (given as unknown) instanceof Object ? given : (toLocalRealm(given) ?? given)
    if (value instanceof Map) return new MapEntries(this.#prepareArray([...value], depth + 1))
    const isBuiltIn =
      value instanceof Set ||
      value instanceof Error ||
      value instanceof Date ||
      value instanceof RegExp ||
      value instanceof ArrayBuffer ||
      ArrayBuffer.isView(value)
    if (isBuiltIn)
      return hasCustomToJSON(value) ? this.#prepareLeniently(value, depth) : this.#prepareBuiltIn(value, depth)
    if ('toJSON' in value && typeof value.toJSON === 'function') return this.#prepareJSON(value.toJSON(), value, depth)
    return this.#prepareObject(value, depth)
  }

  #prepareBuiltIn(value: object, depth: number): unknown {
    if (value instanceof Set) {
      const items = [...value]
      const prepared = this.#prepareArray(items, depth + 1)
      return prepared === items ? value : new Set(prepared)
    }
    if (value instanceof Error) return this.#prepareError(value, depth)
    if (value instanceof RegExp) {
      const { source, flags } = value
      return this.#prepareChild('source', source, depth + 2) === source
        ? value
        : new RegExp(escapeLoneSurrogates(source), flags)
    }
    this.#addBytes(value instanceof Date ? 3 : 2 + (value as ArrayBuffer | ArrayBufferView).byteLength)
    return ArrayBuffer.isView(value) ? this.#prepareView(value) : value
  }

  #prepareError({ name, message, cause }: Error, depth: number): unknown {
    // Decoders look up the error's name in a plain object, so replace a name that every object inherits, such as
    // `constructor`, with `Error`. Convert the message to a string, as decoders do.
    const text = toSafeString(name)
    return Object.assign(Object.create(Error.prototype) as Error, {
      name: this.#prepareChild('name', text in Object.prototype ? 'Error' : text, depth + 2),
      message: this.#prepareChild('message', toSafeString(message), depth + 2),
      cause: this.#prepareChild('cause', cause, depth + 2),
    })
  }

  /**
   * Converts a typed array to a form that the encoder recognizes. The encoder identifies typed arrays by class name,
   * and supports only those from the same realm as `Uint8Array`.
   */
  #prepareView(view: ArrayBufferView): ArrayBufferView {
    if (view.constructor === Buffer || view instanceof DataView) return view
    const kind = typeTag(view)
    const Class = typedArrays.find(({ name }) => name === kind)
    if (Class === undefined) throw this.#unsupportedValue(`a ${kind}`)
    if (view.constructor === Class && Object.getPrototypeOf(Class) === Object.getPrototypeOf(Uint8Array)) return view
    return Object.assign(new Uint8Array(view.buffer, view.byteOffset, view.byteLength), { constructor: Class })
  }

  #prepareLeniently(value: { toJSON(): unknown }, depth: number): unknown {
    const wasLenient = this.#isLenient
    this.#isLenient = true
    const prepared = this.#prepareJSON(value.toJSON(), value, depth)
    this.#isLenient = wasLenient
    return prepared
  }

  #prepareJSON(json: unknown, owner: object, depth: number): unknown {
    return this.#isLenient && json === owner
      ? this.#prepareObject({ ...owner }, depth)
      : this.#prepareChild('toJSON()', json, depth)
  }

  #prepareArray(array: readonly unknown[], depth: number): readonly unknown[] {
    this.#checkDepth(depth)
    this.#addBytes(1)
    // The length is checked first, because a huge sparse array takes no memory but would block this loop.
    this.#checkBytes(this.#minEncodedBytes + array.length)
    let result = array as unknown[]
    for (let i = 0; i < array.length; i++) {
      const item = array[i]
      const prepared = this.#prepareChild(i, item, depth + 1)
      if (Object.is(prepared, item)) continue
      if (result === array) result = [...array]
      result[i] = prepared
    }
    return result
  }

  #prepareObject(object: object, depth: number): object {
    const isPlain = Object.prototype.toString.call(object) === '[object Object]'
    if (!isPlain && !this.#isLenient) throw this.#unsupportedValue(`a ${typeTag(object)}`)
    this.#addBytes(1)
    let result = object as Record<string, unknown>
    let areKeysWellFormed = true
    for (const key of Object.keys(object)) {
      this.#addBytes(1 + key.length)
      areKeysWellFormed &&= toWellFormedString(key) === key
      const item = (object as Record<string, unknown>)[key]
      const prepared = this.#prepareChild(key, item, depth + 1)
      if (Object.is(prepared, item)) continue
      if (result === object) result = { ...object }
      result[key] = prepared
    }
    if (areKeysWellFormed) return result
    return Object.fromEntries(Object.entries(result).map(([key, item]) => [toWellFormedString(key), item]))
  }

  #prepareChild(place: string | number, value: unknown, depth: number): unknown {
    // Most values are of these types, which need no path because they are always supported.
    if (typeof value === 'string' || typeof value === 'number' || typeof value === 'boolean')
      return this.prepare(value, depth)
    this.#path.push(place)
    const prepared = this.prepare(value, depth)
    this.#path.pop()
    return prepared
  }

  #checkDepth(depth: number): void {
    if (depth <= maxDepth && this.#path.length <= maxPathLength) return
    throw this.#unsupportedValue(`nested deeper than ${maxDepth} levels (a Map uses 3, a Set or Error 2), or circular`)
  }

  #addBytes(bytes: number): void {
    this.#checkBytes((this.#minEncodedBytes += bytes))
  }

  #checkBytes(bytes: number): void {
    if (bytes > this.#maxBytes + maxExcessBytes) throw tooLargeError(`more than ${this.#maxBytes}`, this.#maxBytes)
  }

  #unsupportedValue(what: string): TelepathineError {
    const where = this.#path.slice(0, 8).join('.') + (this.#path.length > 8 ? '…' : '')
    return new TelepathineError('ERR_VALUE', `value cannot be serialized: ${what}${where ? ` at ${where}` : ''}`)
  }
}

/** The typed arrays that decoders support. */
const typedArrays = [
  Uint8Array,
  Int8Array,
  Uint8ClampedArray,
  Int16Array,
  Uint16Array,
  Int32Array,
  Uint32Array,
  Float32Array,
  Float64Array,
  BigInt64Array,
  BigUint64Array,
]

/**
 * Whether a value of a built-in type has a custom `toJSON` method that the encoder would call. The encoder calls it
 * only for instances of subclasses.
 */
function hasCustomToJSON(value: object): value is { toJSON(): unknown } {
  const { toJSON, constructor } = value as { toJSON?: unknown; constructor: unknown }
  return typeof toJSON === 'function' && !builtInToJSONs.includes(toJSON) && !builtInClasses.includes(constructor)
}

const builtInToJSONs = [Date, Buffer].map(({ prototype }) => (prototype as { toJSON: unknown }).toJSON)
const builtInClasses: readonly unknown[] = [Date, Set, Error, RegExp, ArrayBuffer, DataView]

/**
 * Replaces lone surrogates with U+FFFD. In a short string, the encoder would otherwise write bytes that decode as three
 * replacement characters.
 */
function toWellFormedString(text: string): string {
  return text.isWellFormed() ? text : text.toWellFormed()
}

function escapeLoneSurrogates(source: string): string {
  return source.replaceAll(/\p{Surrogate}/gu, (lone) => `\\u${lone.charCodeAt(0).toString(16)}`)
}

function typeTag(object: object): string {
  return Object.prototype.toString.call(object).slice(8, -1)
}

function toSafeString(value: unknown): string {
  switch (typeof value) {
    case 'undefined':
    case 'function':
      return ''
    case 'object':
      // Don't call the object's own `toString`, which may throw or take arbitrarily long.
      return value === null ? 'null' : `[object ${typeTag(value)}]`
    case 'string':
      return value
    default:
      return describeValue(value)
  }
}
