/** An error with which the broker closed a channel. */
export interface ChannelError extends Error {
  readonly code: number
}

/** The argument in which a declaration differs from the existing queue. */
export interface ArgumentMismatch {
  readonly name: string
  /** The value that the existing queue has; missing if the broker's message does not contain it. */
  readonly value?: string | number | undefined
}

const notFound = 404
/** PRECONDITION_FAILED: the queue exists, with other arguments. */
const preconditionFailed = 406
/** The broker cuts off long messages, so the value may be missing. */
const inequivalentArgPattern = /inequivalent arg '([\w-]+)'(?:.* but current is (?:(none)|(?:the value )?'([^']*)'))?/
/** The default type of queues does not support an argument. */
const invalidArgPattern = /invalid arg /

export function isChannelError(error: unknown): error is ChannelError {
  return error instanceof Error && typeof (error as Partial<ChannelError>).code === 'number'
}

/** Whether a queue or exchange does not exist. The code alone may also mean that its node is down or starting. */
export function isNotFoundError(error: unknown): boolean {
  return isChannelError(error) && error.code === notFound && /no (queue|exchange) /.test(error.message)
}

/** How to correct a declaration; undefined if it was refused for another reason. */
export function parseArgumentMismatch({ code, message }: ChannelError): ArgumentMismatch | undefined {
  if (code !== preconditionFailed) return undefined
  if (invalidArgPattern.test(message)) return { name: 'x-queue-type', value: 'classic' }
  const [, name, none, value] = inequivalentArgPattern.exec(message) ?? []
  if (name === undefined) return undefined
  // a queue without a type is a classic one
  if (none !== undefined) return { name, value: name === 'x-queue-type' ? 'classic' : undefined }
  if (value === undefined) return { name }
  return { name, value: /^\d+$/.test(value) ? Number(value) : value }
}
