/**
 * Copies, compares and freezes decoded values. For plain data, this is several times faster than using the codec. Plain
 * data consists of primitives, plain objects, arrays, Maps, Sets, Dates, Buffers and Uint8Arrays.
 */

type Fields = Record<string, unknown>

export function isPlainData(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return true
  if (Array.isArray(value)) return value.every(isPlainData)
  if (isPlainObject(value)) return Object.values(value).every(isPlainData)
  if (value instanceof Map || value instanceof Set) return isPlainData([...value])
  return value instanceof Date || value instanceof Uint8Array
}

export function clonePlain(plain: unknown): unknown {
  if (typeof plain !== 'object' || plain === null) return plain
  if (Array.isArray(plain)) return plain.map(clonePlain)
  // Most values are plain objects, which skip these checks.
  if (plain.constructor !== Object) {
    if (plain instanceof Map) return new Map(clonePlain([...plain]) as [unknown, unknown][])
    if (plain instanceof Set) return new Set([...plain].map(clonePlain))
    if (plain instanceof Date) return new Date(plain)
    // A Buffer's own `slice` doesn't copy.
    if (plain instanceof Uint8Array) return Uint8Array.prototype.slice.call(plain)
  }
  const copy: Fields = { ...plain }
  for (const name in copy) if (typeof copy[name] === 'object') copy[name] = clonePlain(copy[name])
  return copy
}

/** Whether `value` is deeply equal to the plain data `plain`, including their classes and the order of their keys. */
export function equalsPlain(plain: unknown, value: unknown): boolean {
  if (typeof plain !== 'object' || plain === null) return Object.is(plain, value)
  if (Array.isArray(plain)) {
    if (!Array.isArray(value) || value.length !== plain.length) return false
    for (let i = 0; i < plain.length; i++) if (!equalsPlain(plain[i], value[i])) return false
    return true
  }
  if (typeof value !== 'object' || value === null) return false
  if (plain.constructor !== Object) {
    if (plain instanceof Map) return isSameClass(plain, value) && equalsPlain([...plain], [...value])
    if (plain instanceof Set) return isSameClass(plain, value) && equalsPlain([...plain], [...value])
    if (plain instanceof Date) return isSameClass(plain, value) && Object.is(plain.getTime(), value.getTime())
    if (plain instanceof Uint8Array) return isSameClass(plain, value) && Buffer.compare(plain, value) === 0
  }
  if (!isPlainObject(value)) return false
  const names = Object.keys(value)
  let count = 0
  for (const name in plain)
    if (name !== names[count++] || !equalsPlain((plain as Fields)[name], value[name])) return false
  return count === names.length
}

/** A subclass doesn't count, because it may be encoded with its own `toJSON`. */
function isSameClass<T extends object>(plain: T, value: object): value is T {
  return Object.getPrototypeOf(plain) === Object.getPrototypeOf(value)
}

function isPlainObject(value: object): value is Fields {
  return Object.getPrototypeOf(value) === Object.prototype
}

/**
 * Recursively freezes a decoded value, so that modifying it throws instead of being silently lost. Typed arrays can't
 * be frozen, and are left as they are.
 */
export function deepFreeze(value: unknown, onMutation: () => never): unknown {
  if (typeof value !== 'object' || value === null || ArrayBuffer.isView(value)) return value
  const isCollection = value instanceof Map || value instanceof Set
  for (const part of isCollection ? value.values() : Object.values(value)) deepFreeze(part, onMutation)
  if (isCollection) {
    for (const name of ['set', 'add', 'delete', 'clear']) Object.defineProperty(value, name, { value: onMutation })
  }
  return Object.freeze(value)
}
