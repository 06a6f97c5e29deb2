/** The approximate overhead of an object or array, of a string, and of each element, on a 64-bit system. */
const objectBytes = 56
const stringBytes = 16
const elementBytes = 8

/**
 * Estimates the memory that a decoded value uses, which can be far more than its encoding. For example, an empty
 * object is encoded in one byte.
 *
 * @param encodedBytes also limits the number of objects visited, in case a listener has since made the value circular
 */
export function estimateDecodedSize(value: unknown, encodedBytes: number): number {
  const pending = [value]
  let bytes = 0
  for (let left = encodedBytes; left > 0 && pending.length > 0; left--) {
    const next = pending.pop()
    if (typeof next !== 'object' || next === null) continue
    bytes += objectBytes + (ArrayBuffer.isView(next) ? next.byteLength : 0)
    for (const element of elementsOf(next)) {
      bytes += elementBytes + (typeof element === 'string' ? stringBytes + element.length : 0)
      if (typeof element === 'object') pending.push(element)
    }
  }
  return Math.max(bytes, encodedBytes)
}

function elementsOf(object: object): Iterable<unknown> {
  if (Array.isArray(object) || object instanceof Set) return object
  if (object instanceof Map) return [...object.keys(), ...object.values()]
  return ArrayBuffer.isView(object) ? [] : Object.values(object)
}
