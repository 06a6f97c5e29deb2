import { isDeepStrictEqual } from 'node:util'
import { decodeValue, encodeValue } from '../common/codec/values.js'

/** Largest value that is copied: the largest that a call can carry. */
const maxSnapshotBytes = 64 << 20

/**
 * Copies a value that is sent later, so that changes to it have no effect. A value that cannot be sent stays as it is,
 * and the call reports that.
 */
export function snapshot<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  try {
    return decodeValue(encodeValue(value, maxSnapshotBytes)) as T
  } catch {
    return value
  }
}

/** As {@link snapshot}, for a value that stays in the process. It is not copied if the copy would differ. */
export function localSnapshot<T>(value: T): T {
  const copy = snapshot(value)
  return isDeepStrictEqual(copy, value) ? copy : value
}
