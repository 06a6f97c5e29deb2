/** Describes failed connections to a broker, in the same words when a queue opens and when it reconnects. */
import { reasonOf } from '../common/thrown.js'
import { whyUntrusted } from './authorities.js'

export function whyUnreachable(error: unknown): string {
  return whyUntrusted(error) ?? reasonOf(error)
}

/** Extends the message of a failed operation with the reason why its connection is still down, if that is known. */
export function withReconnectFailure(message: string, failure: string | undefined): string {
  return failure === undefined ? message : `${message}; reconnecting failed: ${failure}`
}
