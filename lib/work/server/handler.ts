import { AsyncLocalStorage } from 'node:async_hooks'
import { TelepathineError } from '../../common/errors.js'
import { CallError } from '../errors.js'
import { RejectionReason } from '../wire/frame.js'

/** The context of the call or job that a handler is processing. Any calls that the handler makes are nested in it. */
export interface HandlerContext {
  /** The deadline on the peer's monotonic clock, or `Infinity` if there is none. */
  readonly dueAt: number
  /** Whether the handler has finished. Calls made later from its async context aren't treated as nested. */
  readonly isFinished: boolean
  /** The nested calls in flight, which are aborted along with this handler. */
  nestedCalls: Set<{ abort(reason: unknown): void }> | undefined
}

const handlerStorage = new AsyncLocalStorage<HandlerContext>()

/** Returns the current handler's context, or undefined outside a handler or after the handler has finished. */
export function currentHandler(): HandlerContext | undefined {
  const context = handlerStorage.getStore()
  return context?.isFinished === false ? context : undefined
}

/** Runs a handler, or a part of it, in its context. */
export function runHandler<R>(context: HandlerContext, run: () => R): R {
  return handlerStorage.run(context, run)
}

const noHandlerContext: HandlerContext = { dueAt: Infinity, isFinished: true, nestedCalls: undefined }

/** Runs code outside the current handler's context, so that its calls aren't nested in that handler. */
export function outsideHandler<R>(run: () => R): R {
  return currentHandler() === undefined ? run() : handlerStorage.run(noHandlerContext, run)
}

/**
 * Returns the rejection reason for a `TelepathineError` that a handler throws to reject its call:
 * - `ERR_DENIED`: The caller is denied access.
 * - `ERR_DRAINING`: The call can be retried on another worker.
 * - `ERR_PEER_LOST`: The call is treated as if its worker had been lost.
 *
 * Returns undefined for other errors, including a `CallError` from a call that the handler made.
 */
export function toRejection(thrown: unknown): RejectionReason | undefined {
  try {
    if (!(thrown instanceof TelepathineError) || thrown instanceof CallError) return undefined
    const { code } = thrown
    if (code === 'ERR_DENIED') return RejectionReason.denied
    if (code === 'ERR_DRAINING') return RejectionReason.draining
    return code === 'ERR_PEER_LOST' ? RejectionReason.lost : undefined
  } catch {
    // Reading a proxy or a getter can throw.
    return undefined
  }
}
