import { TelepathineError, type ErrorCode } from '../common/errors.js'
import { redactError } from '../common/secrets.js'
import { RejectionReason } from './wire/frame.js'
import type { ErrorRecord } from './wire/error-record.js'

/** Additional details about a failed call. */
export interface CallErrorDetails {
  /** The worker's peer name. */
  peer?: string | undefined
  /** Whether the handler may have run despite the error. */
  maybeExecuted?: boolean | undefined
  /** How long to wait before a retry might succeed, in milliseconds. */
  retryAfterMs?: number | undefined
  /** The underlying error. */
  cause?: unknown
}

/** The error for a failed call. `code` gives the reason. For `ERR_HANDLER`, `cause` is the error the handler threw. */
export class CallError extends TelepathineError {
  /** The worker's peer name, or `undefined` if no worker was selected. */
  readonly peer: string | undefined
  /** Whether the handler may have run, fully or partly, despite the error. */
  readonly maybeExecuted: boolean
  /** For `ERR_BUSY`, how long to wait before a retry might succeed, in milliseconds. */
  readonly retryAfterMs: number | undefined

  constructor(code: ErrorCode, message: string, details: CallErrorDetails = {}) {
    super(code, message, details.cause !== undefined ? { cause: details.cause } : undefined)
    this.peer = details.peer
    this.maybeExecuted = details.maybeExecuted ?? false
    this.retryAfterMs = details.retryAfterMs
  }

  /** The `data` property of the handler's error, or the `issues` for an invalid input. Otherwise, `undefined`. */
  get data(): unknown {
    return this.cause instanceof RemoteError ? this.cause.data : undefined
  }
}

/** The error with which `enqueue` rejects a job whose `key` or `dedupe` ID is in use. Its code is `ERR_KEY_REUSED`. */
export class DuplicateJobError extends TelepathineError {
  /** The token of the job that has the key or ID. */
  readonly token: string

  constructor(message: string, token: string) {
    super('ERR_KEY_REUSED', message)
    this.token = token
  }
}

/** An error thrown by a handler on another peer. It preserves the original name, message, code, data and causes. */
export class RemoteError extends Error {
  /** The original error's `code`, or `undefined` if it had none. */
  readonly code: string | number | undefined
  /** The original error's `data`, or `undefined` if it had none. */
  readonly data: unknown
  /** The name of the peer where the error was thrown. */
  readonly peer: string
  /** The individual errors. Present only if the original was an `AggregateError`. */
  declare readonly errors?: readonly RemoteError[]

  constructor(record: ErrorRecord, peer: string) {
    super(record.message, record.cause && { cause: new RemoteError(record.cause, peer) })
    this.name = record.name
    this.code = record.code
    this.data = record.data
    this.peer = peer
    this.stack = record.stack ?? `${record.name}: ${record.message}\n    at ${peer}`
    if (record.errors !== undefined) this.errors = record.errors.map((each) => new RemoteError(each, peer))
  }
}

/** Returns the error code that the caller receives when a worker rejects its call. */
export function rejectionCode(why: RejectionReason): ErrorCode {
  return rejectionCodes[why]
}

const rejectionCodes: Readonly<Record<RejectionReason, ErrorCode>> = {
  [RejectionReason.busy]: 'ERR_BUSY',
  [RejectionReason.draining]: 'ERR_DRAINING',
  [RejectionReason.unknown]: 'ERR_NO_WORKER',
  [RejectionReason.denied]: 'ERR_DENIED',
  [RejectionReason.keyReused]: 'ERR_KEY_REUSED',
  [RejectionReason.tooLarge]: 'ERR_TOO_LARGE',
  [RejectionReason.malformed]: 'ERR_VALUE',
  [RejectionReason.expired]: 'ERR_TIMEOUT',
  [RejectionReason.lost]: 'ERR_PEER_LOST',
}

/** Creates the error that the caller receives when a worker rejects its call. */
export function rejectionError(why: RejectionReason, service: string, peer: string, retryAfterMs: number): CallError {
  const prefix = `${peer} rejected the call to ${JSON.stringify(service)}`
  switch (why) {
    case RejectionReason.busy:
      return new CallError('ERR_BUSY', `${prefix}: busy, try again in ${retryAfterMs} ms`, { peer, retryAfterMs })
    case RejectionReason.draining:
      return new CallError('ERR_DRAINING', `${prefix}: the service is being withdrawn`, { peer })
    case RejectionReason.denied:
      return new CallError('ERR_DENIED', `${prefix}: this caller is denied`, { peer, maybeExecuted: true })
    case RejectionReason.keyReused:
      return new CallError('ERR_KEY_REUSED', `${prefix}: the key was used with a different input`, { peer })
    case RejectionReason.tooLarge:
      return new CallError('ERR_TOO_LARGE', `${prefix}: the input exceeds its maxPayloadBytes`, { peer })
    case RejectionReason.malformed:
      return new CallError('ERR_VALUE', `${prefix}: the input cannot be decoded`, { peer })
    case RejectionReason.expired:
      return new CallError('ERR_TIMEOUT', `${prefix}: it waited too long to meet its deadline, and was not started`, {
        peer,
      })
    default:
      return noWorkerError(service)
  }
}

/** Creates the error for a call that no live peer can serve. */
export function noWorkerError(
  service: string,
  { target, tags }: { readonly target?: string | undefined; readonly tags?: unknown } = {},
): CallError {
  const who = target === undefined ? 'no live peer serves' : `${target} is not alive or does not serve`
  const condition = tags === undefined ? '' : ' with these tags'
  return redactError(new CallError('ERR_NO_WORKER', `${who} ${JSON.stringify(service)}${condition}`, { peer: target }))
}
