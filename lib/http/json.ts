/**
 * Converts a value to JSON, including types that JSON doesn't support:
 *
 * - A Map becomes an array of pairs, and a Set becomes an array.
 * - A bigint becomes a decimal string, binary data becomes base64, and a RegExp becomes its string form.
 * - An Error becomes an object with its name, message, code and data.
 * - undefined, NaN and infinite numbers become null, except that undefined object properties are omitted.
 */
export function toJSON(value: unknown): string {
  return JSON.stringify(value, replacer) ?? 'null'
}

/**
 * The `JSON.stringify` replacer. It reads the original value from `this`, because `value` has already been through the
 * object's own `toJSON()` method, such as that of a Buffer.
 */
function replacer(this: unknown, key: string, value: unknown): unknown {
  const original = (this as Record<string, unknown>)[key]
  if (typeof original !== 'object' || original === null) return typeof value === 'bigint' ? String(value) : value
  if (original instanceof Map || original instanceof Set) return [...original]
  if (original instanceof RegExp) return String(original)
  if (original instanceof Error) return errorToJSON(original)
  if (original instanceof ArrayBuffer) return Buffer.from(original).toString('base64')
  if (ArrayBuffer.isView(original)) {
    return Buffer.from(original.buffer, original.byteOffset, original.byteLength).toString('base64')
  }
  return value
}

function errorToJSON(error: Error & { readonly code?: unknown; readonly data?: unknown }): object {
  const { name, message, code, data } = error
  return { name, message, code, data }
}
