/** The approximate memory used by an object or array, and by each of its elements, on a 64-bit system. */
const objectBytes = 56
const elementBytes = 16

/**
 * Estimates how much more memory a decoded value uses than its encoding. An empty object, for example, is encoded in
 * one byte.
 *
 * @param encodedBytes limits the number of objects visited, in case a listener has since made the value circular
 */
export function estimateDecodingOverhead(value: unknown, encodedBytes: number): number {
  const pending = [value]
  let bytes = 0
  for (let left = encodedBytes; left > 0 && pending.length > 0; left--) {
    const next = pending.pop()
    if (typeof next !== 'object' || next === null) continue
    bytes += objectBytes
    for (const element of elementsOf(next)) {
      bytes += elementBytes
      if (typeof element === 'object') pending.push(element)
    }
  }
  return bytes
}

function elementsOf(object: object): Iterable<unknown> {
  if (Array.isArray(object) || object instanceof Set) return object
  if (object instanceof Map) return [...object.keys(), ...object.values()]
  return ArrayBuffer.isView(object) ? [] : Object.values(object)
}
