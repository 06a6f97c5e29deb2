/** Encodes method results and errors immediately, so that later mutations don't affect the reply. */
import { TelepathineError } from '../../common/errors.js'
import { CallError } from '../../work/errors.js'
import { encodeErrorRecord, toErrorRecord } from '../../work/wire/error-record.js'
import { EncodedValue } from '../../work/wire/payload.js'
import { ReplyKind, failedReply, type EntityReply } from '../wire.js'
import type { HostDeps } from './deps.js'

export type Outcome = EntityReply | EncodedValue | string | number | boolean | null

/** The outcome of an invocation that succeeded without returning a value. */
export const noResult = EncodedValue.of(undefined, Infinity)

/** @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE` */
export function createResultReply({ maxPayloadBytes }: HostDeps, result: unknown): Outcome {
  if (typeof result === 'number' || typeof result === 'boolean' || result === null) return result
  if (result === undefined) return noResult
  // A string is immutable, so it doesn't have to be encoded now if it is certain to fit within the limit.
  if (typeof result === 'string' && 3 * result.length + 5 <= maxPayloadBytes) return result
  return EncodedValue.of(typeof result === 'object' ? [ReplyKind.result, result] : result, maxPayloadBytes)
}

export function createErrorReply({ maxPayloadBytes, stacks }: HostDeps, thrown: unknown): Outcome {
  const record = toErrorRecord(thrown, stacks)
  if (record.code === 'ERR_DENIED' && thrown instanceof TelepathineError && !(thrown instanceof CallError)) {
    return failedReply('ERR_DENIED', record.message)
  }
  return encodeErrorRecord(record, (reduced) => EncodedValue.of([ReplyKind.threw, reduced], maxPayloadBytes))
}

/** The approximate size of an outcome, in bytes. */
export function outcomeSize(outcome: Outcome): number {
  if (outcome instanceof EncodedValue) return outcome.bytes.length
  return typeof outcome === 'string' ? outcome.length : 0
}
