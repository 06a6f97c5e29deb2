/** Serializes large JSON documents in small chunks. Concatenating the chunks gives the same string as `toJSON`. */
import { toJSON } from './json.js'

/**
 * The chunks of a JSON document. Each chunk is cheap to produce, so a consumer can pause between chunks to avoid
 * blocking the event loop. A chunk is empty if its step produced no output.
 */
export type JSONChunks = Iterable<string>

/** Serializes an array, omitting undefined items. */
export function* arrayChunks(items: Iterable<unknown>): JSONChunks {
  let comma = ''
  yield '['
  for (const item of items) {
    // For strings, `JSON.stringify` is several times faster than `toJSON`.
    yield item === undefined ? '' : comma + (typeof item === 'string' ? JSON.stringify(item) : toJSON(item))
    if (item !== undefined) comma = ','
  }
  yield ']'
}

/** Serializes an object with the given `fields`, followed by a field `name` whose value is streamed from `large`. */
export function* objectChunks(fields: Readonly<Record<string, string>>, name: string, large: JSONChunks): JSONChunks {
  yield toJSON({ ...fields, [name]: 0 }).slice(0, -'0}'.length)
  yield* large
  yield '}'
}

/** Serializes an object that maps each name to an array. Names with empty arrays are omitted. */
export function* arrayRecordChunks(names: readonly string[], listOf: (name: string) => readonly unknown[]): JSONChunks {
  let comma = ''
  yield '{'
  for (const name of inPropertyOrder(names)) {
    const list = name === undefined ? [] : listOf(name)
    yield list.length === 0 ? '' : `${comma}${JSON.stringify(name)}:`
    if (list.length === 0) continue
    comma = ','
    yield* arrayChunks(list)
  }
  yield '}'
}

/**
 * Yields names in JavaScript's property order: integer keys first, in ascending order, then the rest. While it is still
 * classifying the names, it yields undefined for each one so that the caller can pause.
 */
function* inPropertyOrder(names: readonly string[]): Iterable<string | undefined> {
  const indices: number[] = []
  const others: string[] = []
  for (const name of names) {
    if (/^(?:0|[1-9]\d{0,9})$/.test(name) && Number(name) < 2 ** 32 - 1) indices.push(Number(name))
    else others.push(name)
    yield undefined
  }
  for (const index of Uint32Array.from(indices).sort()) yield String(index)
  yield* others
}
