/**
 * All codes of a {@link TelepathineError}. Errors of the operating system (`EADDRINUSE`, `EACCES` …) keep their own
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

/** A code of {@link errorCodes}. */
export type ErrorCode = (typeof errorCodes)[number]

/**
 * The base class of this library's errors. `code` identifies the error; `message` names the refused value and the rule.
 * Unless a code's documentation says otherwise, the call has changed nothing.
 */
export class TelepathineError extends Error {
  /** What went wrong: one of {@link errorCodes}. */
  readonly code: ErrorCode

  constructor(code: ErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options)
    this.name = code === 'ERR_ABORTED' ? 'AbortError' : 'TelepathineError'
    this.code = code
  }
}
