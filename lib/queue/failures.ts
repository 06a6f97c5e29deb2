/** Describes how a queue error affects the operation that failed and the operations queued behind it. */
import { TelepathineError } from '../common/errors.js'

export interface FailureInfo {
  /**
   * Whether the operation is known to have had no effect, because it sent no writes or the server rejected them all.
   * Users see this as `maybeExecuted: false`.
   */
  readonly isUnsent: boolean
  /**
   * Whether the operations queued behind the failed one should still run. That is the case if the engine is still
   * waiting for the server to come back, or if the server only rejected a write.
   */
  readonly isTransient: boolean
}

const transientErrors = new WeakSet<object>()

export function getFailureInfo(error: unknown): FailureInfo {
  if (!isEngineFailure(error)) return { isUnsent: false, isTransient: false }
  return { isUnsent: Reflect.get(error, 'maybeExecuted') === false, isTransient: transientErrors.has(error) }
}

/**
 * Returns a copy of an `ERR_QUEUE` error with updated {@link FailureInfo}. The original isn't modified, because many
 * operations can share one error. Other errors are returned unchanged.
 */
export function withFailureInfo<Thrown>(error: Thrown, changes: Partial<FailureInfo>): Thrown | TelepathineError {
  const old = getFailureInfo(error)
  const { isUnsent, isTransient } = { ...old, ...changes }
  if (!isEngineFailure(error) || (isUnsent === old.isUnsent && isTransient === old.isTransient)) return error
  const copy = new TelepathineError('ERR_QUEUE', error.message, 'cause' in error ? { cause: error.cause } : undefined)
  if (isTransient) transientErrors.add(copy)
  return isUnsent ? Object.assign(copy, { maybeExecuted: false }) : copy
}

/**
 * Returns the error with `maybeExecuted: false`. Use this for an operation that is known not to have sent any writes.
 */
export function markUnsent<Thrown>(error: Thrown): Thrown | TelepathineError {
  return withFailureInfo(error, { isUnsent: true })
}

/**
 * Rethrows an error from a later step of a multi-step operation. Earlier steps have already written, so the error must
 * not have `maybeExecuted: false`.
 */
export function rethrowAsMaybeExecuted(error: unknown): never {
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
