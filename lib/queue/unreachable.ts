/** Describes errors in connecting to a broker, using the same wording for the initial connection and for reconnects. */
import { errorReason } from '../common/thrown.js'
import { explainUntrustedCert } from './authorities.js'

/** Explanations for client errors whose messages don't state the cause. */
const errorExplanations: readonly (readonly [RegExp, string])[] = [
  [/^Expected ConnectionOpenOk/, 'check that the virtual host exists, and that the user may access it'],
  [/node provided an undefined error/, 'the server closed the connection without a greeting'],
]

export function describeConnectionError(error: unknown): string {
  const reason = explainUntrustedCert(error) ?? errorReason(error).trim()
  const [, explanation] = errorExplanations.find(([pattern]) => pattern.test(reason)) ?? []
  return explanation === undefined ? reason : `${reason} (${explanation})`
}

/** Appends the reason that the connection is still down, if known, to the error message of a failed operation. */
export function withReconnectFailure(message: string, failure: string | undefined): string {
  return failure === undefined ? message : `${message}; reconnecting failed: ${failure}`
}
