/** Serializes large JSON documents in small chunks. The concatenated chunks parse like the result of `toJSON`. */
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
  for (const name of names) {
    const list = listOf(name)
    yield list.length === 0 ? '' : `${comma}${JSON.stringify(name)}:`
    if (list.length === 0) continue
    comma = ','
    yield* arrayChunks(list)
  }
  yield '}'
}
