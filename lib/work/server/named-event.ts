import { TelepathineError } from '../../common/errors.js'

/**
 * Rejects `emit(name, data)` in the style of an `EventEmitter`, which would send only the name. An array callback
 * receives three arguments, and passes.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function rejectNamedEvent(argumentCount: number, first: unknown): void {
  if (argumentCount !== 2 || typeof first !== 'string') return
  throw new TelepathineError(
    'ERR_OPTION',
    'emit() takes one value, got a name and a value: pass an object that has both',
  )
}
