/**
 * Every code that a {@link TelepathineError} can have. System errors, such as `EADDRINUSE` and `EACCES`, keep their own
 * codes.
 */
export const errorCodes = [
  'ERR_PORT',
  'ERR_ADDRESS',
  'ERR_KEY',
  'ERR_VALUE',
  'ERR_OPTION',
  'ERR_TOO_LARGE',
  'ERR_OVERLOAD',
  'ERR_STOPPED',
  'ERR_NO_WORKER',
  'ERR_TIMEOUT',
  'ERR_ABORTED',
  'ERR_BUSY',
  'ERR_DRAINING',
  'ERR_DENIED',
  'ERR_PEER_LOST',
  'ERR_KEY_REUSED',
  'ERR_HANDLER',
  'ERR_QUEUE',
] as const

/** The `code` of a {@link TelepathineError}. See {@link errorCodes} for the list. */
export type ErrorCode = (typeof errorCodes)[number]

/**
 * The base class for this library's errors. `code` identifies the error, and `message` describes the offending value
 * and the rule it violated. The failed operation had no effect, unless the documentation for its code says otherwise.
 */
export class TelepathineError extends Error {
  /** Identifies the kind of error. One of {@link errorCodes}. */
  readonly code: ErrorCode

  constructor(code: ErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options)
    this.name = code === 'ERR_ABORTED' ? 'AbortError' : 'TelepathineError'
    this.code = code
  }
}
