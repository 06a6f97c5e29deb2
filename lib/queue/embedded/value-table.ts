/** Stores values that are updated by compare-and-set, in the same table as the embedded queue's jobs. */
import { TelepathineError } from '../../common/errors.js'
import type { EngineValue } from '../engine.js'
import { type Row, type Table, TypedTable } from './table.js'

const rowFormatVersion = 1

export class ValueTable {
  readonly #table: TypedTable

  constructor(table: Table) {
    this.#table = new TypedTable(table)
  }

  /**
   * Returns a value and its revision, or undefined if there is none.
   *
   * @throws TelepathineError `ERR_QUEUE` if a later release stored the value
   */
  get(group: string, key: string): EngineValue | undefined {
    const row = this.#table.get(['value', encodeKeyPart(group), encodeKeyPart(key)])
    return row && parseValueRow(row)
  }

  /**
   * Returns all values in a group, by key.
   *
   * @throws TelepathineError `ERR_QUEUE` if a later release stored one of the values
   */
  all(group: string): Map<string, EngineValue> {
    const entries = this.#table.all(['value', encodeKeyPart(group)])
    return new Map(entries.map(({ key: [, , key], value }) => [decodeKeyPart(key), parseValueRow(value)]))
  }

  keys(group: string, after: string, limit: number): string[] {
    const entries = this.#table.scan(
      ['value', encodeKeyPart(group), encodeKeyPart(after)],
      ['value', encodeKeyPart(group)],
      limit + 1,
    )
    const keys = Array.from(entries, ({ key: [, , key] }) => decodeKeyPart(key))
    return keys.filter((key) => key !== after).slice(0, limit)
  }

  /**
   * Replaces a value if it has the expected revision. Returns the new revision (0 after a removal), or undefined on a
   * conflict.
   */
  replace(group: string, key: string, revision: number, bytes: Uint8Array | undefined): number | undefined {
    const tableKey: ['value', string, string] = ['value', encodeKeyPart(group), encodeKeyPart(key)]
    const known = this.#table.get(tableKey)
    if ((known === undefined ? 0 : parseValueRow(known).revision) !== revision) return undefined
    if (bytes === undefined) {
      this.#table.remove(tableKey)
      return 0
    }
    const next = (this.#table.get(['values']) ?? 0) + 1
    this.#table.put(['values'], next)
    this.#table.put(tableKey, [rowFormatVersion, next, bytes])
    return next
  }
}

function parseValueRow([rowVersion, revision, bytes]: Row<'value'>): EngineValue {
  if (rowVersion === rowFormatVersion) return { revision, bytes }
  throw new TelepathineError('ERR_QUEUE', 'a later release of telepathine stored this value; upgrade this process')
}

/**
 * Encodes a user-supplied string for use in a table key. A raw string isn't safe, because LMDB splits a long string at
 * each NUL, and range scans use U+10FFFF as their upper bound. The longest group and key take 1,025 of the 1,978 bytes
 * allowed for a table key.
 */
function encodeKeyPart(text: string): string {
  return Buffer.from(text).toString('base64url')
}

function decodeKeyPart(part: string): string {
  return Buffer.from(part, 'base64url').toString()
}
