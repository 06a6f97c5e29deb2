import type { ErrorCode } from '../../common/errors.js'
import type { CallError } from '../../work/index.js'
import { EncodedValue } from '../../work/wire/payload.js'
import type { Job } from './job.js'
import { LostPushError } from '../errors.js'
import type { RequestSettings } from '../options.js'
import { decodeRequest } from '../wire.js'

/** A request or push in progress. */
export interface OutgoingRequest {
  readonly isPush: boolean
  /** Whether a callback receives the outcome. Otherwise a loss is an `error` event. */
  readonly hasCallback: boolean
  /** The request as it was when the mapper accepted it, or the reason why it cannot be sent. */
  readonly request: EncodedValue | Error
  readonly settings: RequestSettings
  /** Complete when a request is answered, and when a push is accepted. */
  readonly job: Job
  /** Deadline by the peer's clock; Infinity for none; undefined if the time begins when the request is sent. */
  dueAt: number | undefined
  /** Whether it waits for a full agent: pushes do, and requests that were offline. Others fail with `ERR_BUSY`. */
  waitsForRoom: boolean
}

/** Why an order failed at one agent. */
export interface DeliveryFailure extends Partial<Pick<CallError, 'maybeExecuted' | 'cause'>> {
  readonly code: ErrorCode
  readonly message: string
}

/** The report of an order without a callback. `agent` is empty if none was chosen. */
export function toLostPushError(
  { job: { type, token }, request }: OutgoingRequest,
  agent: string,
  failure: DeliveryFailure,
): LostPushError {
  const { code, message, maybeExecuted = false, cause } = failure
  const payload = request instanceof EncodedValue ? decodeRequest(request.decode())?.payload : undefined
  return new LostPushError({ type, payload, token }, code, message, { peer: agent || undefined, maybeExecuted, cause })
}
