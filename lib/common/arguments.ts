import { type ErrorCode, TelepathineError } from './errors.js'

/** The error for an argument that breaks its rule, as in `port must be an integer from 0 to 65535, got 70000`. */
export function refuse(
  name: string,
  value: unknown,
  rule: string,
  code: ErrorCode = 'ERR_OPTION',
  options?: { cause?: unknown },
): TelepathineError {
  return new TelepathineError(code, `${name} must be ${rule}, got ${describe(value)}`, options)
}

/** A refused value for an error message: recognisable and short for every value. */
export function describe(value: unknown): string {
  switch (typeof value) {
    case 'string':
      return JSON.stringify(value.length > 100 ? `${value.slice(0, 100)}…` : value)
    case 'object':
      return value === null ? 'null' : Array.isArray(value) ? 'an array' : 'an object'
    case 'function':
      return 'a function'
    default:
      return String(value)
  }
}

/** Whether a value is a promise, or anything else with `then`. */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof value === 'object' && value !== null && 'then' in value && typeof value.then === 'function'
}
