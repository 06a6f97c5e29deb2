/** Describes failed connections to a broker, in the same words when a queue opens and when it reconnects. */
import { errorReason } from '../common/thrown.js'
import { explainUntrustedCert } from './authorities.js'

/** Client errors that don't name their cause. */
const explanations: readonly (readonly [RegExp, string])[] = [
  [/^Expected ConnectionOpenOk/, 'check that the virtual host exists, and that the user may access it'],
  [/node provided an undefined error/, 'the server closed the connection without a greeting'],
]

export function describeConnectionError(error: unknown): string {
  const reason = explainUntrustedCert(error) ?? errorReason(error).trim()
  const [, explanation] = explanations.find(([pattern]) => pattern.test(reason)) ?? []
  return explanation === undefined ? reason : `${reason} (${explanation})`
}

/** Extends the message of a failed operation with the reason why its connection is still down, if that is known. */
export function withReconnectFailure(message: string, failure: string | undefined): string {
  return failure === undefined ? message : `${message}; reconnecting failed: ${failure}`
}
