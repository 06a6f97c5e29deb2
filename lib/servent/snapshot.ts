import { isDeepStrictEqual } from 'node:util'
import { decodeValue, encodeValue } from '../common/codec/values.js'

/** Maximum size of a value to copy, in bytes. This is the default size limit for a call's payload. */
const maxSnapshotBytes = 64 << 20

/**
 * Copies a value that will be sent later, so that mutating the original has no effect. A value that can't be sent is
 * returned unchanged, and the call then reports the error.
 */
export function snapshot<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  try {
    return decodeValue(encodeValue(value, maxSnapshotBytes)) as T
  } catch {
    return value
  }
}

/**
 * Like {@link snapshot}, but for a value that stays in this process. Returns the original if serialization would change
 * it, as it does for a class instance.
 */
export function localSnapshot<T>(value: T): T {
  const copy = snapshot(value)
  return isDeepStrictEqual(copy, value) ? copy : value
}
