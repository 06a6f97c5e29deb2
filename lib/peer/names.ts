/**
 * Names of keys in the log. Layers of this library store keys of their own, with a NUL in front. A user's key that
 * begins with a NUL gets a second one, like a line that begins with a dot in SMTP. All other keys are stored unchanged.
 */
const systemPrefix = '\0'

/** The stored name of a user's key. */
export function storedKey(key: string): string {
  return key.charCodeAt(0) === 0 ? systemPrefix + key : key
}

/** The user's key with this stored name; undefined for a key of a layer. */
export function userKey(stored: string): string | undefined {
  if (stored.charCodeAt(0) !== 0) return stored
  return stored.charCodeAt(1) === 0 ? stored.slice(systemPrefix.length) : undefined
}

/** The stored name of a layer's key, which must not be empty or begin with a NUL. */
export function systemKey(name: string): string {
  return systemPrefix + name
}

/** Whether a stored key or a service belongs to a layer. */
export function isSystemName(name: string): boolean {
  return name.startsWith(systemPrefix)
}

/** The layer's key with this stored name. Call it only if {@link userKey} returned undefined. */
export function systemName(stored: string): string {
  return stored.slice(systemPrefix.length)
}
