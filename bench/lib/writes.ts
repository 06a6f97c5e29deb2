import { keyName, payload } from './payload.js'

/** A range of numbered writes. Write `n` stores `payload(n)` under key `n % keys`. */
export interface WriteRange {
  readonly first: number
  readonly count: number
  readonly keys: number
}

/** Throws unless the map holds exactly the result of all writes from 0 to the end of this range. */
export function verify(map: Pick<Map<string, unknown>, 'size' | 'get'>, { first, count, keys }: WriteRange): void {
  const end = first + count
  const size = Math.min(keys, end)
  if (map.size !== size) throw new Error(`expected ${size} keys, got ${map.size}`)
  for (let n = end - size; n < end; n++) {
    const key = keyName(n % keys)
    const value = map.get(key)
    if (value !== payload(n)) throw new Error(`${key} must hold write ${n}, got ${JSON.stringify(value)}`)
  }
}
