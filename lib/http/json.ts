/**
 * Converts a value to JSON, including types that JSON does not have:
 *
 * - a Map becomes a list of pairs, a Set a list;
 * - a bigint becomes a decimal string, bytes become base64, a RegExp becomes its text;
 * - an Error becomes its name, message, code and data;
 * - undefined, NaN and infinite numbers become null.
 */
export function toJSON(value: unknown): string {
  return JSON.stringify(value, replacer) ?? 'null'
}

/** Reads the value from `this`, because `value` is already the result of `toJSON()`, which a Buffer has. */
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
