import { type ErrorCode, TelepathineError } from './errors.js'
import { redactError, redactValue, minSecretLength } from './secrets.js'

/** Creates the error for an invalid argument, such as `port must be an integer from 0 to 65535, got 70000`. */
export function invalidArgument(
  name: string,
  value: unknown,
  rule: string,
  code: ErrorCode = 'ERR_OPTION',
  options?: { cause?: unknown },
): TelepathineError {
  const got = /^(an object|true or false)/.test(rule) ? describePossibleSecret(value) : describeValue(value)
  return redactedError(code, `${name} must be ${rule}, got ${got}`, options)
}

/**
 * Creates an error with secrets redacted from its message and cause. Use it if the message quotes a path, a name or
 * other input, which may be a misplaced secret. The constructor doesn't redact, because applications also create errors
 * with it.
 */
export function redactedError(code: ErrorCode, message: string, options?: { cause?: unknown }): TelepathineError {
  return redactError(new TelepathineError(code, message, options))
}

/** Formats an invalid value for an error message, so that it is recognizable, short and free of secrets. */
export function describeValue(value: unknown): string {
  switch (typeof value) {
    case 'string':
      return JSON.stringify(redactAndTruncate(value))
    case 'object':
      return value === null ? 'null' : describeObject(value)
    case 'function':
      return 'a function'
    case 'bigint':
      return `${value}n`
    default:
      return String(value)
  }
}

/** Names a built-in's class, because a date or a missing `await` is otherwise hard to spot. */
function describeObject(value: object): string {
  try {
    if (Array.isArray(value)) return 'an array'
    const type = Object.prototype.toString.call(value).slice('[object '.length, -1)
    return type === 'Object' ? 'an object' : `an instance of ${type}`
  } catch {
    // A proxy or getter may throw when it is read.
    return 'an object'
  }
}

/**
 * Formats an invalid value for an error message, for an argument that shouldn't be a string. A string passed there is
 * often a misplaced secret, so only its length is shown, unless it is too short to be a secret.
 */
export function describePossibleSecret(value: unknown): string {
  const isLong = typeof value === 'string' && value.length >= minSecretLength.token
  return isLong ? `a string of ${value.length} characters` : describeValue(value)
}

/** Truncates a string. It is redacted first, because a truncated secret is no longer recognizable. */
export function redactAndTruncate(text: string, maxLength = 100): string {
  const redacted = redactValue(text.slice(0, maxRedactLength))
  return redacted.length > maxLength ? `${redacted.slice(0, maxLength)}…` : redacted
}

/** A longer value is cut to this many characters before it is redacted, which limits the time spent on it. */
const maxRedactLength = 16_384

/**
 * Validates the key or name in a lookup. A missing one is allowed and finds nothing, but a number or object could never
 * match a stored string.
 *
 * @throws TelepathineError `ERR_KEY`
 */
export function checkLookupKey(name: string, key: string): string {
  if (typeof key === 'string') return key
  if (key === undefined || key === null) return ''
  throw invalidArgument(name, key, 'a string', 'ERR_KEY')
}

/** Whether a value is a promise, or anything else with `then`. */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof value === 'object' && value !== null && 'then' in value && typeof value.then === 'function'
}
