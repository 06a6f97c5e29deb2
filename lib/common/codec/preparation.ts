import { describe } from '../arguments.js'
import { TelepathineError } from '../errors.js'
import { localOf } from './realms.js'

/**
 * Most levels of MessagePack around a value. The readers of all releases have this limit. An array or object is one
 * level, a Set, Error or RegExp two, and a Map three.
 */
export const depthMax = 100

/** Most steps from a value to a part. It ends a chain of `toJSON`, which adds no level. */
const pathMax = 4 * depthMax
/** A value that is at most so far above its limit is encoded, so that the error can name its size. */
const excessBytesMax = 1 << 16
/** Parts are remembered from this size of the whole value on, so that small values cost nothing more. */
const rememberFromBytes = 4_096
/** Smaller parts are quick to check again. */
const partBytesMin = 256
/** Most remembered parts. */
const partsMax = 1 << 16

/** A Map for MessagePack, whose own maps represent objects. */
export class Pairs {
  readonly list: readonly unknown[]

  constructor(list: readonly unknown[]) {
    this.list = list
  }
}

/** A part that passed the checks at `depth`, and so at each lesser one. */
interface Part {
  readonly prepared: unknown
  readonly bytes: number
  readonly depth: number
}

/**
 * Returns a value in a form that the encoder writes and every reader reads. Copies only the parts that change.
 *
 * @throws TelepathineError `ERR_VALUE` names the part that cannot be encoded; `ERR_TOO_LARGE` far above `bytesMax`
 */
export function prepare(value: unknown, bytesMax: number): unknown {
  if (typeof value === 'string' && value.length <= bytesMax) return wellFormed(value)
  const isSmall = typeof value === 'number' || typeof value === 'boolean' || value === undefined || value === null
  return isSmall ? value : new Preparation(bytesMax).prepare(value, 0)
}

export function tooLarge(bytes: number | string, bytesMax: number): TelepathineError {
  return new TelepathineError('ERR_TOO_LARGE', `value is ${bytes} bytes, but the limit is ${bytesMax}`)
}

class Preparation {
  readonly #path: (string | number)[] = []
  readonly #bytesMax: number
  /** A lower bound of the encoded size. It stops a value that refers to the same part many times. */
  #bytes = 0
  #parts: Map<object, Part> | undefined
  /** Within the `toJSON` of an Error and its like, releases took functions as undefined, and any object as plain. */
  #isLenient = false

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  prepare(value: unknown, depth: number): unknown {
    this.#checkDepth(depth)
    switch (typeof value) {
      case 'string':
        this.#count(1 + value.length)
        return wellFormed(value)
      case 'number':
        this.#count(value >> 0 === value || value >>> 0 === value ? 1 : 9)
        return value
      case 'bigint':
        this.#count(BigInt.asIntN(64, value) === value ? 9 : value.toString(16).length >> 1)
        return value
      case 'symbol':
        throw this.#refuse('a symbol')
      case 'function':
        if (!this.#isLenient) throw this.#refuse('a function')
        return this.prepare(undefined, depth)
      default:
        if (typeof value === 'object' && value !== null) return this.#once(value, depth)
        this.#count(1)
        return value
    }
  }

  /** Prepares a part that occurs many times only once, so that the time does not grow with the encoded size. */
  #once(value: object, depth: number): unknown {
    const known = this.#parts?.get(value)
    if (known !== undefined && depth <= known.depth) {
      this.#count(known.bytes)
      return known.prepared
    }
    const before = this.#bytes
    const prepared = this.#compound(value, depth)
    const bytes = this.#bytes - before
    if (this.#bytes >= rememberFromBytes && (bytes >= partBytesMin || prepared !== value)) {
      this.#parts ??= new Map()
      if (this.#parts.size === partsMax) this.#parts.clear()
      this.#parts.set(value, { prepared, bytes, depth })
    }
    return prepared
  }

  #compound(given: object, depth: number): unknown {
    if (Array.isArray(given)) return this.#array(given, depth)
    const value = (given as unknown) instanceof Object ? given : (localOf(given) ?? given)
    if (value instanceof Map) return new Pairs(this.#array([...value], depth + 1))
    const isBuiltIn =
      value instanceof Set ||
      value instanceof Error ||
      value instanceof Date ||
      value instanceof RegExp ||
      value instanceof ArrayBuffer ||
      ArrayBuffer.isView(value)
    if (isBuiltIn) return hasOwnForm(value) ? this.#leniently(value, depth) : this.#builtIn(value, depth)
    if ('toJSON' in value && typeof value.toJSON === 'function') return this.#json(value.toJSON(), value, depth)
    return this.#object(value, depth)
  }

  #builtIn(value: object, depth: number): unknown {
    if (value instanceof Set) {
      const items = [...value]
      const prepared = this.#array(items, depth + 1)
      return prepared === items ? value : new Set(prepared)
    }
    if (value instanceof Error) return this.#error(value, depth)
    if (value instanceof RegExp) {
      const { source, flags } = value
      return this.#at('source', source, depth + 2) === source ? value : new RegExp(withEscapes(source), flags)
    }
    this.#count(value instanceof Date ? 3 : 2 + (value as ArrayBuffer | ArrayBufferView).byteLength)
    return ArrayBuffer.isView(value) ? this.#view(value) : value
  }

  #error({ name, message, cause }: Error, depth: number): unknown {
    // Decoders look the name up in a plain object, so a name such as `constructor` is replaced. They also convert the
    // message to a string.
    const text = textOf(name)
    return Object.assign(Object.create(Error.prototype) as Error, {
      name: this.#at('name', text in Object.prototype ? 'Error' : text, depth + 2),
      message: this.#at('message', textOf(message), depth + 2),
      cause: this.#at('cause', cause, depth + 2),
    })
  }

  /** The encoder finds the type of a typed array by the name of its class. It knows only the realm of `Uint8Array`. */
  #view(view: ArrayBufferView): ArrayBufferView {
    if (view.constructor === Buffer || view instanceof DataView) return view
    const kind = kindOf(view)
    const Class = typedArrays.find(({ name }) => name === kind)
    if (Class === undefined) throw this.#refuse(`a ${kind}`)
    if (view.constructor === Class && Object.getPrototypeOf(Class) === Object.getPrototypeOf(Uint8Array)) return view
    return Object.assign(new Uint8Array(view.buffer, view.byteOffset, view.byteLength), { constructor: Class })
  }

  #leniently(value: { toJSON(): unknown }, depth: number): unknown {
    const wasLenient = this.#isLenient
    this.#isLenient = true
    const prepared = this.#json(value.toJSON(), value, depth)
    this.#isLenient = wasLenient
    return prepared
  }

  #json(json: unknown, owner: object, depth: number): unknown {
    return this.#isLenient && json === owner ? this.#object({ ...owner }, depth) : this.#at('toJSON()', json, depth)
  }

  #array(array: readonly unknown[], depth: number): readonly unknown[] {
    this.#checkDepth(depth)
    this.#count(1)
    // The length is checked first, because a huge sparse array takes no memory but would block this loop.
    this.#checkBytes(this.#bytes + array.length)
    let result = array as unknown[]
    for (let i = 0; i < array.length; i++) {
      const item = array[i]
      const prepared = this.#at(i, item, depth + 1)
      if (Object.is(prepared, item)) continue
      if (result === array) result = [...array]
      result[i] = prepared
    }
    return result
  }

  #object(object: object, depth: number): object {
    const isPlain = Object.prototype.toString.call(object) === '[object Object]'
    if (!isPlain && !this.#isLenient) throw this.#refuse(`a ${kindOf(object)}`)
    this.#count(1)
    let result = object as Record<string, unknown>
    let areKeysWellFormed = true
    for (const key of Object.keys(object)) {
      this.#count(1 + key.length)
      areKeysWellFormed &&= wellFormed(key) === key
      const item = (object as Record<string, unknown>)[key]
      const prepared = this.#at(key, item, depth + 1)
      if (Object.is(prepared, item)) continue
      if (result === object) result = { ...object }
      result[key] = prepared
    }
    if (areKeysWellFormed) return result
    return Object.fromEntries(Object.entries(result).map(([key, item]) => [wellFormed(key), item]))
  }

  #at(place: string | number, value: unknown, depth: number): unknown {
    this.#path.push(place)
    const prepared = this.prepare(value, depth)
    this.#path.pop()
    return prepared
  }

  #checkDepth(depth: number): void {
    if (depth <= depthMax && this.#path.length <= pathMax) return
    throw this.#refuse(`nested deeper than ${depthMax} levels (a Map uses 3, a Set or Error 2), or circular`)
  }

  #count(bytes: number): void {
    this.#checkBytes((this.#bytes += bytes))
  }

  #checkBytes(bytes: number): void {
    if (bytes > this.#bytesMax + excessBytesMax) throw tooLarge(`more than ${this.#bytesMax}`, this.#bytesMax)
  }

  #refuse(what: string): TelepathineError {
    const where = this.#path.slice(0, 8).join('.') + (this.#path.length > 8 ? '…' : '')
    return new TelepathineError('ERR_VALUE', `value cannot be serialized: ${what}${where ? ` at ${where}` : ''}`)
  }
}

/** The typed arrays that readers know. */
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

/** Whether the encoder would call the `toJSON` of a value with a built-in type: it does so for subclasses. */
function hasOwnForm(value: object): value is { toJSON(): unknown } {
  const { toJSON, constructor } = value as { toJSON?: unknown; constructor: unknown }
  return typeof toJSON === 'function' && !builtInForms.includes(toJSON) && !builtInClasses.includes(constructor)
}

const builtInForms = [Date, Buffer].map(({ prototype }) => (prototype as { toJSON: unknown }).toJSON)
const builtInClasses: readonly unknown[] = [Date, Set, Error, RegExp, ArrayBuffer, DataView]

/** For a lone surrogate in a short text, the encoder writes bytes that are read as three replacement characters. */
function wellFormed(text: string): string {
  return text.isWellFormed() ? text : text.toWellFormed()
}

function withEscapes(source: string): string {
  return source.replaceAll(/\p{Surrogate}/gu, (lone) => `\\u${lone.charCodeAt(0).toString(16)}`)
}

function kindOf(object: object): string {
  return Object.prototype.toString.call(object).slice(8, -1)
}

function textOf(value: unknown): string {
  switch (typeof value) {
    case 'undefined':
    case 'function':
      return ''
    case 'object':
      // an object's own conversion may throw, or take any time
      return value === null ? 'null' : `[object ${kindOf(value)}]`
    case 'string':
      return value
    default:
      return describe(value)
  }
}
