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
  /** Whether a callback receives the outcome. If not, a failure is emitted as an `error` event. */
  readonly hasCallback: boolean
  /** The request as encoded when the mapper accepted it, or the error that prevented encoding it. */
  readonly request: EncodedValue | Error
  readonly settings: RequestSettings
  /** Collects the outcome. It completes when a request has received its responses, or when a push has been accepted. */
  readonly job: Job
  /**
   * The deadline, in milliseconds on the peer's monotonic clock. Infinity if there is no timeout, or undefined if the
   * timeout won't start until the request is sent.
   */
  dueAt: number | undefined
  /**
   * Whether to wait if the agent is at capacity. True for pushes, and for requests that were in the offline queue.
   * Other requests fail with `ERR_BUSY`.
   */
  waitsForCapacity: boolean
}

/** Why a request failed on one agent. */
export interface DeliveryFailure extends Partial<Pick<CallError, 'maybeExecuted' | 'cause'>> {
  readonly code: ErrorCode
  readonly message: string
}

/** Creates the error for a failed request that has no callback. `agent` is empty if no agent was selected. */
export function toLostPushError(
  { job: { type, token }, request }: OutgoingRequest,
  agent: string,
  failure: DeliveryFailure,
): LostPushError {
  const { code, message, maybeExecuted = false, cause } = failure
  const payload = request instanceof EncodedValue ? decodeRequest(request.decode())?.payload : undefined
  return new LostPushError({ type, payload, token }, code, message, { peer: agent || undefined, maybeExecuted, cause })
}
