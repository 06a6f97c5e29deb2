/** Helpers for inspecting a thrown value, which can be of any type. */

/** Returns an error's message, or any other value converted to a string. Never throws. */
export function errorMessage(thrown: unknown): string {
  try {
    return String(thrown instanceof Error ? thrown.message : thrown)
  } catch {
    return 'a value with no string representation'
  }
}

/** Maximum number of nested errors to read, because causes may form a cycle. */
const maxInnerErrors = 16

/**
 * Returns a human-readable message for an error. If the message is empty, as in a refused connection's
 * `AggregateError`, it falls back to the nested errors or the cause, and then to the code or name. Never throws.
 */
export function errorReason(thrown: unknown): string {
  let left = maxInnerErrors
  const read = (error: unknown): string => {
    const message = errorMessage(error)
    if (message !== '' || !(error instanceof Error)) return message
    const { errors, cause, name } = error as Partial<AggregateError>
    const inner = (Array.isArray(errors) && errors.length > 0 ? errors : [cause ?? '']).slice(0, left)
    left -= inner.length
    return inner.map(read).filter(Boolean).join('; ') || errorMessage(errorCodeOf(error) ?? name)
  }
  try {
    return read(thrown)
  } catch {
    // A proxy or getter may throw when it is read.
    return errorMessage(thrown)
  }
}

/** Returns the value if it is an `Error`, and otherwise wraps it in one as its cause. Never throws. */
export function toError(thrown: unknown): Error {
  try {
    if (thrown instanceof Error) return thrown
  } catch {
    // `instanceof` throws for a revoked proxy.
  }
  return new Error(errorMessage(thrown), { cause: thrown })
}

/** The `code` of an error, if it has one. Never throws. */
export function errorCodeOf(thrown: unknown): unknown {
  return errorProperty(thrown, 'code')
}

/** Returns a property of an error, or undefined if a proxy or getter throws when it is read. */
export function errorProperty(thrown: unknown, name: 'cause' | 'code' | 'name' | 'stack'): unknown {
  try {
    return (thrown as Readonly<Record<string, unknown>> | null | undefined)?.[name]
  } catch {
    return undefined
  }
}
