import { errorReason } from '../../common/thrown.js'
import type { RemoteError } from '../../work/errors.js'
import { toHTTPError } from '../errors.js'

/**
 * Serializes a job's error for a job listing. `message` is left unchanged so that programs can match it, while `reason`
 * appends the error's causes for human readers.
 */
export function serializeJobError(error: Error): object {
  const reason = describeWithCauses(error, '')
  return { ...toHTTPError(error).body, ...(reason !== error.message && { reason }) }
}

/**
 * Joins the messages of a job's stored error and all its nested errors. The recursion is safe, because a stored error
 * has few nested errors and no cycles.
 *
 * @param outer the message of the enclosing error, which often repeats the message of its cause
 */
function describeWithCauses(error: Error, outer: string): string {
  const { errors = [], cause } = error as Partial<RemoteError>
  const inner = cause instanceof Error ? [...errors, cause] : errors
  const own = inner.length === 0 ? errorReason(error) : error.message
  const causes = inner.map((each) => describeWithCauses(each, own || outer)).filter(Boolean)
  return [outer.includes(own) ? '' : own, causes.join('; ')].filter(Boolean).join(': ')
}
