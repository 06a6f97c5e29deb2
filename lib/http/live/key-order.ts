/** The order of key search results. The peer and the dashboard share it, because both truncate the same list. */
import type { KeyQuery, KeyRow } from './protocol.js'

/** A row's position in the sort order. */
export interface KeyRank {
  readonly peer: string
  readonly key: string
  /** The value in the sorted column. */
  readonly value: number | string
}

/** Returns a sort key in which each number is prefixed with its length, so that 9 sorts before 10. */
export function naturalSortKey(name: string): string {
  return name.replaceAll(/0*(\d+)/g, (_, digits: string) => `0${String.fromCharCode(digits.length)}${digits}`)
}

/** Whether a key's owner is a shared map, a presence list or the counters, rather than a peer. */
export function isSharedOwner(owner: string): boolean {
  return owner === 'counters' || owner.includes(' ')
}

/**
 * Returns a key's position in a query's sort order.
 *
 * @param read returns the key's other columns, and is only called if the order depends on them
 */
export function rankKey(
  { sort = 'peer' }: KeyQuery,
  peer: string,
  key: string,
  read: () => Partial<Pick<KeyRow, 'version' | 'bytes'>> & { readonly expiresAt?: number | null | undefined },
): KeyRank {
  const isShared = isSharedOwner(peer)
  if (sort === 'key') return { peer, key, value: naturalSortKey(key) }
  if (sort === 'peer') return { peer, key, value: `${Number(isShared)}${naturalSortKey(peer)}` }
  // The version of a shared entry is a timestamp, which can't be compared with a log version.
  if (sort === 'version' && isShared) return { peer, key, value: 0 }
  return { peer, key, value: read()[sort] ?? Infinity }
}

/** Returns the comparison function for a query. Ties are broken by key, and then by owner. */
export function compareRanks({ descending = false }: KeyQuery): (a: KeyRank, b: KeyRank) => number {
  const sign = descending ? -1 : 1
  // A shorter key comes first, which is the natural order for numbered keys and needs no sort key.
  return (a, b) =>
    sign * compare(a.value, b.value) || a.key.length - b.key.length || compare(a.key, b.key) || compare(a.peer, b.peer)
}

function compare(a: number | string, b: number | string): number {
  return a === b ? 0 : a < b ? -1 : 1
}
