/** Reads what was thrown, which can be any value. */

/** The message of an error, or the value as text. Never throws. */
export function errorMessage(thrown: unknown): string {
  try {
    return String(thrown instanceof Error ? thrown.message : thrown)
  } catch {
    return 'a value with no string representation'
  }
}

/** Most inner errors that one reason reads, as causes may form a circle. */
const maxInnerErrors = 16

/**
 * The message of an error, for people. An empty message, as of a refused connection's AggregateError, is replaced by
 * the reasons of the inner errors or the cause, or else by the code or the name. Never throws.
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
    // a proxy or a getter may throw when it is read
    return errorMessage(thrown)
  }
}

/** The error itself, or an error that has the value as its cause. */
export function toError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(errorMessage(thrown), { cause: thrown })
}

/** The `code` of an error, if it has one. */
export function errorCodeOf(thrown: unknown): unknown {
  return (thrown as { readonly code?: unknown } | null | undefined)?.code
}
