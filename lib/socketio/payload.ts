import { randomUUID } from 'node:crypto'
import { isBoxedPrimitive } from 'node:util/types'
import type { BroadcastFlags } from 'socket.io-adapter'
import { depthMax } from '../common/codec/preparation.js'

/** Most levels of arguments as MessagePack. The message around them takes some too. */
const levelsMax = depthMax - 10

/** A value as JSON, with an object `{ [marker]: index }` in place of each binary part. */
type JSONText = readonly [text: string, marker: string, binaries: readonly unknown[]]

/** The arguments of an event and its flags, on their way to another server. */
export interface Payload {
  readonly data: readonly unknown[]
  /** With `json` if MessagePack cannot carry the arguments. Release 1.1.0 ignores that flag, and takes `data`. */
  readonly flags: BroadcastFlags & { readonly json?: JSONText }
}

/**
 * Reduces the arguments of an event to what Socket.IO's parser reads of them, so that the clients of all servers get
 * the same. The result shares unchanged parts with `data`.
 *
 * @param isJSON whether the server has the default parser. Another parser may know BigInt, Map, Set and Error.
 * @throws TypeError for a circular value, or a BigInt in JSON
 */
export function toPayload(data: readonly unknown[], flags: BroadcastFlags, isJSON: boolean): Payload {
  const reduction = new Reduction(isJSON)
  const reduced = reduction.array(data, 0)
  if (!reduction.needsText) return { data: reduced, flags }
  const json = toJSONText(data)
  return { data: encodable(fromJSONText(json), 0) as unknown[], flags: { ...flags, json } }
}

/** The arguments that {@link toPayload} was given, as clients get them. */
export function dataOf({ data, flags }: Payload): readonly unknown[] {
  return flags.json === undefined ? data : (fromJSONText(flags.json) as unknown[])
}

/** The value as its JSON describes it, except that binary data stay. @throws TypeError as `JSON.stringify` */
export function throughJSON(value: unknown): unknown {
  return fromJSONText(toJSONText(value))
}

class Reduction {
  /**
   * Whether the value is nested too deeply or has a field that MessagePack fails on, or changes: a lone surrogate, or
   * the key `__proto__`. The result is then incomplete.
   */
  needsText = false
  readonly #isJSON: boolean

  constructor(isJSON: boolean) {
    this.#isJSON = isJSON
  }

  array(array: readonly unknown[], depth: number): readonly unknown[] {
    let result = array.constructor === Array && !('toJSON' in array) ? (array as unknown[]) : Array.from(array)
    for (let i = 0; i < array.length; i++) {
      const item = array[i]
      const reduced = this.#value(item, i, depth + 1)
      if (Object.is(reduced, item)) continue
      if (result === array) result = [...array]
      result[i] = reduced
    }
    return result
  }

  /** @param key in the parent; undefined for a result of `toJSON`, whose own `toJSON` does not count */
  #value(value: unknown, key: string | number | undefined, depth: number): unknown {
    switch (typeof value) {
      case 'string':
        this.needsText ||= this.#isJSON && !value.isWellFormed()
        return value
      case 'bigint':
        return this.#isJSON ? JSON.parse(JSON.stringify(value)) : value
      case 'symbol':
        return undefined
      case 'function':
      case 'object':
        return value === null ? null : this.#compound(value, key, depth)
      default:
        return value
    }
  }

  #compound(value: object, key: string | number | undefined, depth: number): unknown {
    this.needsText ||= depth > levelsMax
    if (this.needsText) return undefined
    if (isBinary(value)) return value
    const { toJSON } = value as { toJSON?: unknown }
    if (typeof toJSON === 'function' && key !== undefined) {
      const isDate = Object.getPrototypeOf(value) === Date.prototype && !Object.hasOwn(value, 'toJSON')
      return isDate ? value : this.#value(toJSON.call(value, String(key)), undefined, depth)
    }
    if (Array.isArray(value)) return this.array(value, depth)
    if (Object.getPrototypeOf(value) === Object.prototype) return this.#fields(value, depth)
    if (typeof value === 'function') return undefined
    if (isBoxedPrimitive(value)) return this.#value(value.valueOf(), undefined, depth)
    const fields = { ...value }
    const isBuiltIn = [Map, Set, Error, RegExp, Date].some((type) => value instanceof type)
    return !this.#isJSON && isBuiltIn && Object.keys(fields).length === 0 ? value : this.#fields(fields, depth)
  }

  #fields(object: object, depth: number): object {
    let result = object as Record<string, unknown>
    for (const key of Object.keys(object)) {
      this.needsText ||= this.#isJSON && (key === '__proto__' || !key.isWellFormed())
      const item = (object as Record<string, unknown>)[key]
      const reduced = this.#value(item, key, depth + 1)
      this.needsText ||= key === 'toJSON' && reduced !== undefined
      if (Object.is(reduced, item)) continue
      if (result === object) result = { ...object }
      result[key] = reduced
    }
    return result
  }
}

/** Parsed JSON without the parts that MessagePack fails on. */
function encodable(value: unknown, depth: number): unknown {
  if (typeof value !== 'object' || value === null || isBinary(value)) return value
  if (depth > levelsMax) return null
  if (Array.isArray(value)) return value.map((item) => encodable(item, depth + 1))
  const fields = Object.entries(value).filter(([key]) => key !== 'toJSON')
  return Object.fromEntries(fields.map(([key, item]) => [key, encodable(item, depth + 1)]))
}

function isBinary(value: unknown): boolean {
  return ArrayBuffer.isView(value) || value instanceof ArrayBuffer
}

function toJSONText(value: unknown): JSONText {
  const binaries: unknown[] = []
  // random, so that no key of the user is taken for it
  const marker = randomUUID()
  const text = JSON.stringify(value, function (this: Record<string, unknown>, key: string, json: unknown) {
    const original = this[key]
    return isBinary(original) ? { [marker]: binaries.push(original) - 1 } : json
  })
  return [text, marker, binaries]
}

function fromJSONText([text, marker, binaries]: JSONText): unknown {
  return JSON.parse(text, (_, json: unknown) => {
    const index = typeof json === 'object' && json !== null ? (json as Record<string, unknown>)[marker] : undefined
    return typeof index === 'number' ? binaries[index] : json
  })
}
