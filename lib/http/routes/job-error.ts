import { errorReason } from '../../common/thrown.js'
import type { RemoteError } from '../../work/errors.js'
import { toHTTPError } from '../errors.js'

/** The error of a job in a list. Its message stays as it is for programs, and `reason` adds the causes for people. */
export function serializeJobError(error: Error): object {
  const reason = describeWithCauses(error, '')
  return { ...toHTTPError(error).body, ...(reason !== error.message && { reason }) }
}

/**
 * The messages of a stored error and of all errors within it. Those are few, and form no circle.
 *
 * @param outer the message of the error around it, which often repeats that of its cause
 */
function describeWithCauses(error: Error, outer: string): string {
  const { errors = [], cause } = error as Partial<RemoteError>
  const inner = cause instanceof Error ? [...errors, cause] : errors
  const own = inner.length === 0 ? errorReason(error) : error.message
  const causes = inner.map((each) => describeWithCauses(each, own || outer)).filter(Boolean)
  return [outer.includes(own) ? '' : own, causes.join('; ')].filter(Boolean).join(': ')
}
