/** How long tombstones last, unless a map sets `deletionMS`. */

export const dayMs = 24 * 3_600_000

/**
 * The TTL of an expired value's tombstone, and of a deleted key's once {@link hasRoomForLongTombstone} is false. The
 * former is never longer, because each peer computes it locally, and peers with different budgets would disagree.
 */
export const shortTombstoneTtlMs = dayMs
/** The usual TTL of a deleted key's tombstone. With `persistShared`, it applies regardless of the budget. */
export const longTombstoneTtlMs = 30 * dayMs

/** Every joining peer downloads the tombstones, so few of them can be long-lived. */
const maxTombstonesPerTable = 10_000
const maxBytesPerKind = 4 << 20

/**
 * Whether a new tombstone can get the long TTL.
 *
 * @param count the number of tombstones in its table, which keeps one busy map from using the whole budget
 * @param bytes the size of the deletions in all tables of that kind
 */
export function hasRoomForLongTombstone(count: number, bytes: number): boolean {
  return count < maxTombstonesPerTable && bytes < maxBytesPerKind
}
