/**
 * An item of a `watch()` or `listen()` stream. Its value stays encoded until it is read, because a decoded value can
 * use a hundred times as much memory. All streams that buffer the item share this object.
 */
export interface EncodedItem {
  /** The peer that wrote it. */
  readonly from: string
  /** The key or event name. */
  readonly name: string
  /**
   * The value's bytes, one per character, or undefined if the key was removed. A view would keep its whole chunk in
   * memory, and a buffer has ten times the overhead of a string.
   */
  readonly latin1: string | undefined
  readonly expiresAt: number | undefined
}

/** The approximate memory that an item uses in addition to its name and value. */
const itemOverheadBytes = 128

/** Creates an item with a copy of `value`. */
export function toEncodedItem(from: string, name: string, value?: Uint8Array, expiresAt?: number): EncodedItem {
  const latin1 = value && Buffer.from(value.buffer, value.byteOffset, value.length).toString('latin1')
  return { from, name, latin1, expiresAt }
}

export function getItemBytes({ name, latin1 = '' }: EncodedItem): number {
  return itemOverheadBytes + 2 * name.length + latin1.length
}
