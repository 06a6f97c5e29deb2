/** Stores the items of key-value stores in the same table as the embedded queue's jobs. */
import { TelepathineError } from '../../common/errors.js'
import type { Item, ItemChange, ItemRange, ItemResult } from '../engine.js'
import { type Key, type Row, type Table, type TableEntry, TypedTable } from './table.js'

const rowFormatVersion = 1
/**
 * A listing or clear step stops once it has processed `maxPageItems` items or `maxPageBytes` bytes, so that it doesn't
 * block the event loop or other writers for long. A sweep step has the same limits, but raises them to keep up with
 * writes.
 */
const maxPageItems = 1_000
const maxPageBytes = 16 << 20

export class ItemTable {
  readonly #table: TypedTable

  constructor(table: Table) {
    this.#table = new TypedTable(table)
  }

  /**
   * Returns an item, or undefined if it is missing or has expired.
   *
   * @throws TelepathineError `ERR_QUEUE` if a later release stored the item
   */
  get(store: string, key: string, now: number): Item | undefined {
    return toLiveItem(this.#table.get(['item', encodeKeyPart(store), encodeKeyPart(key)]), now)
  }

  /**
   * Sets or removes an item, provided that it has the expected revision.
   *
   * @throws TelepathineError `ERR_QUEUE` if a later release stored the item
   */
  change(store: string, key: string, { value, revision }: ItemChange, now: number): ItemResult {
    const [hexStore, hexKey] = [encodeKeyPart(store), encodeKeyPart(key)]
    const tableKey: Key<'item'> = ['item', hexStore, hexKey]
    const row = this.#table.get(tableKey)
    const found = toLiveItem(row, now)
    const isOutdated = revision !== undefined && revision !== (found?.revision ?? 0)
    if (isOutdated || (value ?? found) === undefined) return { isDone: false, found }
    if (row !== undefined) this.#removeExpiryEntry(tableKey, row)
    if (value === undefined) {
      this.#table.remove(tableKey)
      return { isDone: true }
    }
    const { bytes, expiresAt } = value
    const next = (this.#table.get(['items']) ?? 0) + 1
    this.#table.put(['items'], next)
    this.#table.put(tableKey, [rowFormatVersion, next, expiresAt, bytes])
    if (expiresAt !== Infinity) this.#table.put(['lapse', expiresAt, hexStore, hexKey], bytes.length)
    return { isDone: true }
  }

  keys(range: ItemRange, now: number): { keys: string[]; next: string | undefined } {
    const { entries, next } = this.#readPage(range)
    return { keys: entries.filter(({ value }) => toLiveItem(value, now)).map(({ key }) => decodeUserKey(key)), next }
  }

  /** Removes one page of items. Returns the first key of the next page. */
  clear(range: ItemRange): string | undefined {
    const { entries, next } = this.#readPage(range)
    for (const { key, value } of entries) {
      this.#removeExpiryEntry(key, value)
      this.#table.remove(key)
    }
    return next
  }

  /** Returns when the next item expires, or Infinity if no item has an expiration time. */
  firstExpiry(): number {
    const [, expiresAt = Infinity] = this.#table.all(['lapse'], 1)[0]?.key ?? []
    return expiresAt
  }

  /** Removes one page of expired items, plus up to `extraItems` more. */
  sweep(now: number, extraItems: number): void {
    let bytesLeft = maxPageBytes * (1 + extraItems / maxPageItems)
    for (const { key, value } of Array.from(this.#table.scan(['lapse'], ['lapse', now], maxPageItems + extraItems))) {
      const [, , store, name] = key
      this.#table.remove(['item', store, name])
      this.#table.remove(key)
      if ((bytesLeft -= value) <= 0) return
    }
  }

  #readPage({ store, prefix, from }: ItemRange): { entries: TableEntry<'item'>[]; next: string | undefined } {
    const entries: TableEntry<'item'>[] = []
    const name = encodeKeyPart(store)
    let bytes = 0
    // `g` sorts after every hex digit, so the range covers all keys with the prefix.
    for (const entry of this.#table.scan(
      ['item', name, encodeKeyPart(from)],
      ['item', name, `${encodeKeyPart(prefix)}g`],
    )) {
      if (entries.length === maxPageItems || bytes >= maxPageBytes) return { entries, next: decodeUserKey(entry.key) }
      entries.push(entry)
      bytes += decodeItem(entry.value).bytes.length
    }
    return { entries, next: undefined }
  }

  #removeExpiryEntry([, store, key]: Key<'item'>, [, , expiresAt]: Row<'item'>): void {
    if (expiresAt !== Infinity) this.#table.remove(['lapse', expiresAt, store, key])
  }
}

/** Decodes an item from its stored form. Returns undefined if the item is missing or has expired. */
function toLiveItem(row: Row<'item'> | undefined, now: number): Item | undefined {
  const item = row && decodeItem(row)
  return item !== undefined && item.expiresAt > now ? item : undefined
}

function decodeItem([rowVersion, revision, expiresAt, bytes]: Row<'item'>): Item {
  if (rowVersion === rowFormatVersion) return { revision, expiresAt, bytes }
  throw new TelepathineError('ERR_QUEUE', 'a later release of telepathine stored this value; upgrade this process')
}

/**
 * Hex-encodes a user-supplied string, which can't be used in a table key directly; see `value-table.ts`. Hex preserves
 * sort order and prefixes. The longest store name and key take 1,424 of the 1,978 bytes allowed for a table key.
 */
function encodeKeyPart(text: string): string {
  return Buffer.from(text).toString('hex')
}

/** Returns the user's key from an item's table key. */
function decodeUserKey([, , key]: Key<'item'>): string {
  return Buffer.from(key, 'hex').toString()
}
