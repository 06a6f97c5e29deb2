/** Handles values from another realm, such as a `vm` context or Jest, for which `instanceof` fails. */
import { types } from 'node:util'

/**
 * Converts a value of a built-in type from another realm to its equivalent in this one. Returns undefined for all other
 * values.
 */
export function toLocalRealm(value: object): object | undefined {
  if (types.isMap(value)) return new Map(value)
  // A subclass with its own `toJSON` is not converted, because the conversion would drop that method.
  const { toJSON, constructor } = value as { toJSON?: unknown; constructor?: unknown }
  const hasCustomToJSON =
    typeof toJSON === 'function' && !/\[native code\]/.test(Function.prototype.toString.call(toJSON))
  if (hasCustomToJSON || constructor === undefined) return undefined
  if (types.isDate(value)) return new Date(value.getTime())
  if (types.isSet(value)) return new Set(value)
  if (types.isRegExp(value)) return new RegExp(value.source, value.flags)
  if (types.isArrayBuffer(value)) return new Uint8Array(new Uint8Array(value)).buffer
  if (types.isDataView(value)) return new DataView(value.buffer, value.byteOffset, value.byteLength)
  if (!types.isNativeError(value)) return undefined
  const { name, message, cause } = value
  return Object.assign(Object.create(Error.prototype) as Error, { name, message, cause })
}
