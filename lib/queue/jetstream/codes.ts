import type { RequestError } from '@nats-io/transport-node'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'

/** JetStream error codes. */
export const ServerCode = {
  noConsumer: 10_014,
  noMessage: 10_037,
  noSequence: 10_043,
  notDeleted: 10_057,
  noStream: 10_059,
  wrongSequence: 10_071,
  /** No subscriber is listening on the NATS subject of a request. */
  noResponders: 503,
  /** Set by this client when a request times out. */
  timeout: 408,
} as const

/**
 * Codes for temporary errors, which occur while the cluster is starting, electing a leader or moving a stream, or while
 * another message is being stored.
 */
const transientCodes: ReadonlySet<unknown> = new Set([
  10_004, // incomplete results
  10_005, // no suitable peers: the cluster is still forming
  10_007, // cluster not assigned to this server
  10_008, // system temporarily unavailable
  10_009, // cluster cannot handle the request: the leader has changed
  10_049, // no store for the stream: a deleted stream of that name is still being removed
  10_076, // not enabled: the server is shutting down
  10_118, // stream is offline
  10_119, // consumer is offline
  10_124, // stream move in progress
  10_158, // a message with the same id is being stored
  10_163, // last sequence of the subject not known yet
  10_164, // wrong last sequence: another message of the subject is being stored
  10_167, // too many requests
  10_226, // stream reconfiguration in progress
])

const missingStreamCodes: ReadonlySet<unknown> = new Set([
  ServerCode.noStream,
  ServerCode.noResponders,
  ServerCode.timeout,
])

/** Whether an error is permanent, so that a retry would fail too. */
export function isPermanentError(error: unknown): boolean {
  const code = errorCodeOf(error)
  return error instanceof TelepathineError || (typeof code === 'number' && code >= 10_000 && !transientCodes.has(code))
}

/**
 * Whether a request by the NATS client failed because nothing subscribes to its subject. Never use `instanceof` for a
 * NATS error, because the two NATS packages can each have their own copy of the error classes.
 */
export function isNoResponders(error: unknown): boolean {
  return (error as Partial<RequestError> | undefined)?.isNoResponders?.() === true
}

/**
 * Whether an error might mean that a stream is missing. Older servers don't respond to requests for a missing stream.
 */
export function mayBeMissingStream(error: unknown): boolean {
  return missingStreamCodes.has(errorCodeOf(error))
}
