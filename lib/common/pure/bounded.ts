/**
 * Drops the oldest item of a map or set with more than `max` items. Call it after each addition.
 *
 * @returns whether an item was dropped
 */
export function dropOldest<K>(
  collection: { readonly size: number; keys(): IterableIterator<K>; delete(key: K): boolean },
  max: number,
): boolean {
  if (collection.size <= max) return false
  for (const oldest of collection.keys()) {
    collection.delete(oldest)
    break
  }
  return true
}
