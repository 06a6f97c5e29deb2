import { randomUUID } from 'node:crypto'
import { isBoxedPrimitive } from 'node:util/types'
import type { BroadcastFlags } from 'socket.io-adapter'
import { maxDepth } from '../common/codec/preparation.js'

/** Most levels of arguments as MessagePack. The message around them takes some too. */
const maxArgumentDepth = maxDepth - 10

/** A value as JSON, with an object `{ [marker]: index }` in place of each binary part. */
type JSONWithBinaries = readonly [text: string, marker: string, binaries: readonly unknown[]]

/** The arguments of an event and its flags, on their way to another server. */
export interface Payload {
  readonly data: readonly unknown[]
  /** With `json` if MessagePack cannot carry the arguments. Release 1.1.0 ignores that flag, and takes `data`. */
  readonly flags: BroadcastFlags & { readonly json?: JSONWithBinaries }
}

/**
 * Reduces the arguments of an event to what Socket.IO's parser reads of them, so that the clients of all servers get
 * the same. The result shares unchanged parts with `data`.
 *
 * @param isJSON whether the server has the default parser. Another parser may know BigInt, Map, Set and Error.
 * @throws TypeError for a circular value, or a BigInt in JSON
 */
export function toPayload(data: readonly unknown[], flags: BroadcastFlags, isJSON: boolean): Payload {
  const normalizer = new ArgumentNormalizer(isJSON)
  const normalized = normalizer.array(data, 0)
  if (!normalizer.needsJSON) return { data: normalized, flags }
  const json = toJSONWithBinaries(data)
  return { data: toEncodable(fromJSONWithBinaries(json), 0) as unknown[], flags: { ...flags, json } }
}

/** The arguments that {@link toPayload} was given, as clients get them. */
export function fromPayload({ data, flags }: Payload): readonly unknown[] {
  return flags.json === undefined ? data : (fromJSONWithBinaries(flags.json) as unknown[])
}

/** The value as its JSON describes it, except that binary data stay. @throws TypeError as `JSON.stringify` */
export function roundTripJSON(value: unknown): unknown {
  return fromJSONWithBinaries(toJSONWithBinaries(value))
}

class ArgumentNormalizer {
  /**
   * Whether the value is nested too deeply or has a field that MessagePack fails on, or changes: a lone surrogate, or
   * the key `__proto__`. The result is then incomplete.
   */
  needsJSON = false
  readonly #isJSON: boolean

  constructor(isJSON: boolean) {
    this.#isJSON = isJSON
  }

  array(array: readonly unknown[], depth: number): readonly unknown[] {
    let result = array.constructor === Array && !('toJSON' in array) ? (array as unknown[]) : Array.from(array)
    for (let i = 0; i < array.length; i++) {
      const item = array[i]
      const normalized = this.#normalize(item, i, depth + 1)
      if (Object.is(normalized, item)) continue
      if (result === array) result = [...array]
      result[i] = normalized
    }
    return result
  }

  /** @param key in the parent; undefined for a result of `toJSON`, whose own `toJSON` does not count */
  #normalize(value: unknown, key: string | number | undefined, depth: number): unknown {
    switch (typeof value) {
      case 'string':
        this.needsJSON ||= this.#isJSON && !value.isWellFormed()
        return value
      case 'bigint':
        return this.#isJSON ? JSON.parse(JSON.stringify(value)) : value
      case 'symbol':
        return undefined
      case 'function':
      case 'object':
        return value === null ? null : this.#normalizeObject(value, key, depth)
      default:
        return value
    }
  }

  #normalizeObject(value: object, key: string | number | undefined, depth: number): unknown {
    this.needsJSON ||= depth > maxArgumentDepth
    if (this.needsJSON) return undefined
    if (isBinary(value)) return value
    const { toJSON } = value as { toJSON?: unknown }
    if (typeof toJSON === 'function' && key !== undefined) {
      const isDate = Object.getPrototypeOf(value) === Date.prototype && !Object.hasOwn(value, 'toJSON')
      return isDate ? value : this.#normalize(toJSON.call(value, String(key)), undefined, depth)
    }
    if (Array.isArray(value)) return this.array(value, depth)
    if (Object.getPrototypeOf(value) === Object.prototype) return this.#normalizeFields(value, depth)
    if (typeof value === 'function') return undefined
    if (isBoxedPrimitive(value)) return this.#normalize(value.valueOf(), undefined, depth)
    const fields = { ...value }
    const isBuiltIn = [Map, Set, Error, RegExp, Date].some((type) => value instanceof type)
    return !this.#isJSON && isBuiltIn && Object.keys(fields).length === 0 ? value : this.#normalizeFields(fields, depth)
  }

  #normalizeFields(object: object, depth: number): object {
    let result = object as Record<string, unknown>
    for (const key of Object.keys(object)) {
      this.needsJSON ||= this.#isJSON && (key === '__proto__' || !key.isWellFormed())
      const item = (object as Record<string, unknown>)[key]
      const normalized = this.#normalize(item, key, depth + 1)
      this.needsJSON ||= key === 'toJSON' && normalized !== undefined
      if (Object.is(normalized, item)) continue
      if (result === object) result = { ...object }
      result[key] = normalized
    }
    return result
  }
}

/** Parsed JSON without the parts that MessagePack fails on. */
function toEncodable(value: unknown, depth: number): unknown {
  if (typeof value !== 'object' || value === null || isBinary(value)) return value
  if (depth > maxArgumentDepth) return null
  if (Array.isArray(value)) return value.map((item) => toEncodable(item, depth + 1))
  const fields = Object.entries(value).filter(([key]) => key !== 'toJSON')
  return Object.fromEntries(fields.map(([key, item]) => [key, toEncodable(item, depth + 1)]))
}

function isBinary(value: unknown): boolean {
  return ArrayBuffer.isView(value) || value instanceof ArrayBuffer
}

function toJSONWithBinaries(value: unknown): JSONWithBinaries {
  const binaries: unknown[] = []
  // random, so that no key of the user is taken for it
  const marker = randomUUID()
  const text = JSON.stringify(value, function (this: Record<string, unknown>, key: string, json: unknown) {
    const original = this[key]
    return isBinary(original) ? { [marker]: binaries.push(original) - 1 } : json
  })
  return [text, marker, binaries]
}

function fromJSONWithBinaries([text, marker, binaries]: JSONWithBinaries): unknown {
  return JSON.parse(text, (_, json: unknown) => {
    const index = typeof json === 'object' && json !== null ? (json as Record<string, unknown>)[marker] : undefined
    return typeof index === 'number' ? binaries[index] : json
  })
}
