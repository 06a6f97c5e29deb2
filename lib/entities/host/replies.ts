/** Encodes what methods return and throw. It happens at once, so that later changes to the values do not show. */
import { TelepathineError } from '../../common/errors.js'
import { CallError } from '../../work/errors.js'
import { encodeRecord, recordOf } from '../../work/wire/error-record.js'
import { EncodedValue } from '../../work/wire/payload.js'
import { Answer, refused, type Reply } from '../wire.js'
import type { HostParts } from './parts.js'

export type Outcome = Reply | EncodedValue

/** @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE` */
export function resultReply({ maxPayloadBytes }: HostParts, result: unknown): Outcome {
  const isSmall = result === undefined || typeof result === 'number' || typeof result === 'boolean'
  return isSmall ? [Answer.result, result] : EncodedValue.of([Answer.result, result], maxPayloadBytes)
}

export function errorReply({ maxPayloadBytes, stacks }: HostParts, thrown: unknown): Outcome {
  const record = recordOf(thrown, stacks)
  if (record.code === 'ERR_DENIED' && thrown instanceof TelepathineError && !(thrown instanceof CallError)) {
    return refused('ERR_DENIED', record.message)
  }
  return encodeRecord(record, (reduced) => EncodedValue.of([Answer.threw, reduced], maxPayloadBytes))
}
