/**
 * Key names in the log. The library's layers prefix their own keys with a NUL. A user key that starts with a NUL is
 * escaped with a second one, like dot-stuffing in SMTP. All other keys are stored unchanged.
 */
const systemPrefix = '\0'

/** Converts a user key to its stored name. */
export function storedKey(key: string): string {
  return key.charCodeAt(0) === 0 ? systemPrefix + key : key
}

/** Converts a stored name back to the user key, or returns undefined if the key belongs to a layer. */
export function userKey(stored: string): string | undefined {
  if (stored.charCodeAt(0) !== 0) return stored
  return stored.charCodeAt(1) === 0 ? stored.slice(systemPrefix.length) : undefined
}

/** Converts a layer's key to its stored name. The key must not be empty or start with a NUL. */
export function systemKey(name: string): string {
  return systemPrefix + name
}

/** Whether a service name is internal to one of the library's layers, rather than the user's. */
export function isSystemName(name: string): boolean {
  return name.startsWith(systemPrefix)
}

/** Converts a stored name back to the layer's key. Call it only if {@link userKey} returned undefined. */
export function fromSystemKey(stored: string): string {
  return stored.slice(systemPrefix.length)
}
