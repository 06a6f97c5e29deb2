/** Large JSON texts in small pieces. Joined, the pieces are the text that `toJSON` makes of the whole value. */
import { toJSON } from './json.js'

/** Each piece stands for a small amount of work. An empty one stands for work that has added no text. */
export type JSONChunks = Iterable<string>

/** An array. Undefined items are left out. */
export function* arrayChunks(items: Iterable<unknown>): JSONChunks {
  let comma = ''
  yield '['
  for (const item of items) {
    // `toJSON` takes several times as long for a text
    yield item === undefined ? '' : comma + (typeof item === 'string' ? JSON.stringify(item) : toJSON(item))
    if (item !== undefined) comma = ','
  }
  yield ']'
}

/** An object with these fields, and behind them a large one. */
export function* objectChunks(fields: Readonly<Record<string, string>>, name: string, large: JSONChunks): JSONChunks {
  yield toJSON({ ...fields, [name]: 0 }).slice(0, -'0}'.length)
  yield* large
  yield '}'
}

/** An object with a list for each name. Names with empty lists are left out. */
export function* arrayRecordChunks(names: readonly string[], listOf: (name: string) => readonly unknown[]): JSONChunks {
  let comma = ''
  yield '{'
  for (const name of inObjectOrder(names)) {
    const list = name === undefined ? [] : listOf(name)
    yield list.length === 0 ? '' : `${comma}${JSON.stringify(name)}:`
    if (list.length === 0) continue
    comma = ','
    yield* arrayChunks(list)
  }
  yield '}'
}

/** An object has its array indices first, in rising order. Yields undefined while it collects those. */
function* inObjectOrder(names: readonly string[]): Iterable<string | undefined> {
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
