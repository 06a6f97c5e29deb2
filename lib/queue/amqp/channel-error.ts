/** An error with which the broker closed a channel. */
export interface ChannelError extends Error {
  readonly code: number
}

/** A queue argument whose value in a declaration differs from its value on the existing queue. */
export interface ArgumentMismatch {
  readonly name: string
  /** The existing queue's value for the argument. Omitted if the broker's error message doesn't include it. */
  readonly value?: string | number | undefined
}

const notFoundCode = 404
/** PRECONDITION_FAILED: the queue already exists with different arguments. */
const preconditionFailedCode = 406
/**
 * Matches the error for a mismatched argument. The value may be missing, because the broker truncates long messages.
 */
const inequivalentArgPattern = /inequivalent arg '([\w-]+)'(?:.* but current is (?:(none)|(?:the value )?'([^']*)'))?/
/** Matches the error for an argument that the default queue type doesn't support. */
const invalidArgPattern = /invalid arg /

export function isChannelError(error: unknown): error is ChannelError {
  return error instanceof Error && typeof (error as Partial<ChannelError>).code === 'number'
}

/**
 * Whether an error means that a queue or exchange doesn't exist. The message is checked too, because the broker also
 * returns 404 when the queue's node is down or starting.
 */
export function isNotFoundError(error: unknown): boolean {
  return isChannelError(error) && error.code === notFoundCode && /no (queue|exchange) /.test(error.message)
}

/**
 * Parses the error for a rejected queue declaration, and returns the argument that must change for the declaration to
 * succeed. Returns undefined if it was rejected for another reason.
 */
export function parseArgumentMismatch({ code, message }: ChannelError): ArgumentMismatch | undefined {
  if (code !== preconditionFailedCode) return undefined
  if (invalidArgPattern.test(message)) return { name: 'x-queue-type', value: 'classic' }
  const [, name, none, value] = inequivalentArgPattern.exec(message) ?? []
  if (name === undefined) return undefined
  // A queue without a type is a classic queue.
  if (none !== undefined) return { name, value: name === 'x-queue-type' ? 'classic' : undefined }
  if (value === undefined) return { name }
  return { name, value: /^\d+$/.test(value) ? Number(value) : value }
}
