/** Describes how a queue error affects the operation that failed and the operations queued behind it. */
import { TelepathineError } from '../common/errors.js'

export interface FailureInfo {
  /**
   * Whether the operation sent no writes, or only writes that were rejected. Users see this as `maybeExecuted: false`.
   */
  readonly isUnsent: boolean
  /**
   * Whether unsent operations should continue, because the engine is still waiting for the server to come back or only
   * a write was rejected.
   */
  readonly isTransient: boolean
}

const transientErrors = new WeakSet<object>()

export function getFailureInfo(error: unknown): FailureInfo {
  if (!isEngineFailure(error)) return { isUnsent: false, isTransient: false }
  return { isUnsent: Reflect.get(error, 'maybeExecuted') === false, isTransient: transientErrors.has(error) }
}

/**
 * Returns an `ERR_QUEUE` error with updated failure info. It makes a copy, because many operations can share one error.
 * Other errors are returned unchanged.
 */
export function withFailureInfo<Thrown>(error: Thrown, changes: Partial<FailureInfo>): Thrown | TelepathineError {
  const old = getFailureInfo(error)
  const { isUnsent, isTransient } = { ...old, ...changes }
  if (!isEngineFailure(error) || (isUnsent === old.isUnsent && isTransient === old.isTransient)) return error
  const copy = new TelepathineError('ERR_QUEUE', error.message, 'cause' in error ? { cause: error.cause } : undefined)
  if (isTransient) transientErrors.add(copy)
  return isUnsent ? Object.assign(copy, { maybeExecuted: false }) : copy
}

/** Returns the error marked as coming from an operation that sent no writes. */
export function markUnsent<Thrown>(error: Thrown): Thrown | TelepathineError {
  return withFailureInfo(error, { isUnsent: true })
}

/**
 * Rethrows an error from a multi-step operation whose earlier steps have already written, so that it isn't reported as
 * unsent.
 */
export function failAfterWrite(error: unknown): never {
  throw withFailureInfo(error, { isUnsent: false })
}

/** Runs a read-only operation, and retries it once if its connection is lost. */
export async function runReadOnly<T>(read: () => Promise<T>): Promise<T> {
  try {
    return await read().catch((error: unknown) => (getFailureInfo(error).isTransient ? read() : Promise.reject(error)))
  } catch (error) {
    throw withFailureInfo(error, { isUnsent: true, isTransient: false })
  }
}

export function isEngineFailure(error: unknown): error is TelepathineError {
  return error instanceof TelepathineError && error.code === 'ERR_QUEUE'
}
