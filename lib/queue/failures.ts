/** What a failure of the queue says about the operation that met it, and about those that wait behind it. */
import { TelepathineError } from '../common/errors.js'

export interface FailureInfo {
  /** The operation has sent no write, or only refused ones. Users see that as `maybeExecuted: false`. */
  readonly isUnsent: boolean
  /** Operations that were not sent go on: the engine still waits for a lost server, or only a write was refused. */
  readonly isTransient: boolean
}

const transientErrors = new WeakSet<object>()

export function getFailureInfo(error: unknown): FailureInfo {
  if (!isEngineFailure(error)) return { isUnsent: false, isTransient: false }
  return { isUnsent: Reflect.get(error, 'maybeExecuted') === false, isTransient: transientErrors.has(error) }
}

/** An `ERR_QUEUE` with other facts. It is a copy, because many operations share one error. Other errors pass. */
export function withFailureInfo<Thrown>(error: Thrown, changes: Partial<FailureInfo>): Thrown | TelepathineError {
  const old = getFailureInfo(error)
  const { isUnsent, isTransient } = { ...old, ...changes }
  if (!isEngineFailure(error) || (isUnsent === old.isUnsent && isTransient === old.isTransient)) return error
  const copy = new TelepathineError('ERR_QUEUE', error.message, 'cause' in error ? { cause: error.cause } : undefined)
  if (isTransient) transientErrors.add(copy)
  return isUnsent ? Object.assign(copy, { maybeExecuted: false }) : copy
}

/** The error for an operation that has sent no write. */
export function markUnsent<Thrown>(error: Thrown): Thrown | TelepathineError {
  return withFailureInfo(error, { isUnsent: true })
}

/** Rethrows the failure of a later part of an operation, whose earlier part has written. */
export function failAfterWrite(error: unknown): never {
  throw withFailureInfo(error, { isUnsent: false })
}

/** Runs an operation that changes nothing. It runs a second time if its connection is lost. */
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
