/**
 * Copies, compares and freezes decoded values. For plain objects, arrays and primitives, this avoids using the codec.
 */

type Fields = Record<string, unknown>

export function isPlainData(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return true
  if (Array.isArray(value)) return value.every(isPlainData)
  return isPlainObject(value) && Object.values(value).every(isPlainData)
}

export function clonePlain(plain: unknown): unknown {
  if (typeof plain !== 'object' || plain === null) return plain
  if (Array.isArray(plain)) return plain.map(clonePlain)
  const copy: Fields = { ...plain }
  for (const name in copy) if (typeof copy[name] === 'object') copy[name] = clonePlain(copy[name])
  return copy
}

/**
 * Whether `value` is deeply equal to `plain`, including the order of their keys. `plain` must contain only plain
 * objects, arrays and primitives.
 */
export function equalsPlain(plain: unknown, value: unknown): boolean {
  if (typeof plain !== 'object' || plain === null) return Object.is(plain, value)
  if (Array.isArray(plain)) {
    return (
      Array.isArray(value) && value.length === plain.length && plain.every((item, i) => equalsPlain(item, value[i]))
    )
  }
  if (typeof value !== 'object' || value === null || !isPlainObject(value)) return false
  const names = Object.keys(value)
  let count = 0
  for (const name in plain)
    if (name !== names[count++] || !equalsPlain((plain as Fields)[name], value[name])) return false
  return count === names.length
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
