import { describeValue, redactedError } from '../../common/arguments.js'

/**
 * Rejects `emit(name, data)` in the style of an `EventEmitter`, which would send only the name. An array callback
 * receives three arguments, and passes.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function rejectNamedEvent(given: ArrayLike<unknown>): void {
  if (given.length !== 2 || typeof given[0] !== 'string' || given[1] === undefined) return
  const remedy = 'pass an object that has both, or wrap a listener in an arrow function'
  throw redactedError('ERR_OPTION', `emit() takes one value, got ${describeValue(given[0])} and another: ${remedy}`)
}
