import { TelepathineError, type ErrorCode } from '../common/errors.js'

/** The HTTP status for each error code. */
const statusByCode: Readonly<Record<ErrorCode, number>> = {
  ERR_PORT: 400,
  ERR_ADDRESS: 400,
  ERR_KEY: 400,
  ERR_VALUE: 400,
  ERR_OPTION: 400,
  ERR_TOO_LARGE: 413,
  ERR_OVERLOAD: 503,
  ERR_STOPPED: 503,
  ERR_NO_WORKER: 404,
  ERR_TIMEOUT: 504,
  ERR_ABORTED: 499,
  ERR_BUSY: 429,
  ERR_DRAINING: 503,
  ERR_DENIED: 403,
  ERR_PEER_LOST: 502,
  ERR_KEY_REUSED: 409,
  ERR_HANDLER: 500,
  ERR_QUEUE: 503,
}

/** Default delay for the `Retry-After` header. */
const retryAfterMs = 1_000

/** An error that a route handler throws to send an HTTP error response. */
export class HTTPError extends Error {
  readonly status: number
  readonly code: string
  readonly headers: Readonly<Record<string, string>>
  /** Extra fields for the response body, in addition to `code` and `message`. */
  readonly details: object

  constructor(
    status: number,
    code: string,
    message: string,
    headers: Readonly<Record<string, string>> = {},
    details: object = {},
  ) {
    super(message)
    this.status = status
    this.code = code
    this.headers = headers
    this.details = details
  }

  /** The `error` object in the response body. */
  get body(): object {
    return { code: this.code, message: this.message, ...this.details }
  }
}

/**
 * Converts any error to an {@link HTTPError}. Anything other than a `TelepathineError` is a bug in this library, and
 * its details are hidden from the client because they could reveal information about this machine.
 */
export function toHTTPError(error: unknown): HTTPError {
  if (error instanceof HTTPError) return error
  if (!(error instanceof TelepathineError)) {
    return new HTTPError(500, 'ERR_INTERNAL', "internal error; see this peer's log")
  }
  const { code } = error
  const status = getErrorStatus(error)
  return new HTTPError(
    status,
    code,
    getClientMessage(error),
    getRetryHeaders(status, error as CallDetails),
    getErrorDetails(error),
  )
}

/**
 * Like {@link toHTTPError}, but for a request that has already had side effects. Status 429 or 503 is replaced with
 * 502, so that proxies and clients don't retry the request.
 */
export function toNonRetryableError(error: unknown): HTTPError {
  const httpError = toHTTPError(error)
  if (!isRetryableStatus(httpError.status)) return httpError
  return new HTTPError(502, httpError.code, httpError.message, {}, { ...httpError.details, maybeExecuted: true })
}

function getErrorStatus(error: TelepathineError & CallDetails): number {
  if (isInvalidInput(error)) return 422
  // A write that failed with `ERR_QUEUE` might still have been stored, so `maybeExecuted` defaults to true for that
  // code.
  const { code, maybeExecuted = code === 'ERR_QUEUE' } = error
  const status = statusByCode[code]
  return maybeExecuted === true && (isRetryableStatus(status) || code === 'ERR_NO_WORKER') ? 502 : status
}

/** Whether proxies and clients retry after this status. Only use such a status if the request had no side effects. */
function isRetryableStatus(status: number): boolean {
  return status === 429 || status === 503
}

/** Whether a service handler rejected its input by throwing an error with the code `ERR_VALUE`. */
function isInvalidInput({ code, cause }: TelepathineError): boolean {
  return code === 'ERR_HANDLER' && (cause as { code?: unknown } | undefined)?.code === 'ERR_VALUE'
}

/** Additional fields of a `CallError`. */
interface CallDetails {
  readonly peer?: unknown
  readonly maybeExecuted?: unknown
  readonly retryAfterMs?: unknown
}

function getRetryHeaders(status: number, { retryAfterMs: knownMs }: CallDetails): Readonly<Record<string, string>> {
  if (!isRetryableStatus(status)) return {}
  return { 'retry-after': String(Math.ceil((typeof knownMs === 'number' ? knownMs : retryAfterMs) / 1_000)) }
}

/** Returns the message to show the client. If a service handler threw, this is the message of the original error. */
function getClientMessage(error: TelepathineError): string {
  return error.code === 'ERR_HANDLER' && error.cause instanceof Error ? error.cause.message : error.message
}

function getErrorDetails(error: TelepathineError & CallDetails): object {
  const { peer, maybeExecuted } = error
  const isThrown = error.code === 'ERR_HANDLER'
  // `cause` holds either the error that the handler threw or the issues from the worker's input validation.
  const hasRemoteCause = isThrown || (error.code === 'ERR_VALUE' && typeof peer === 'string')
  const cause = hasRemoteCause
    ? (error.cause as Partial<Record<'name' | 'code' | 'data', unknown>> | undefined)
    : undefined
  const { name, code, data } = cause ?? {}
  return {
    ...(typeof peer === 'string' && { peer }),
    ...(maybeExecuted === true && !isThrown && { maybeExecuted }),
    ...(name !== undefined && { name }),
    ...(code !== undefined && { cause: code }),
    ...(data !== undefined && { data }),
  }
}
