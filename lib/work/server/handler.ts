import { AsyncLocalStorage } from 'node:async_hooks'
import { TelepathineError } from '../../common/errors.js'
import { CallError } from '../errors.js'
import { RejectionReason } from '../wire/frame.js'

/** The call or job that a handler serves. Calls that the handler makes are nested in it. */
export interface HandlerContext {
  /** The deadline, on the peer's clock; Infinity for none. */
  readonly dueAt: number
  /** Whether the handler has finished. Calls that its leftover code makes are independent. */
  readonly isFinished: boolean
  /** Calls under way that end with this one. */
  nestedCalls: Set<{ abort(reason: unknown): void }> | undefined
}

const storage = new AsyncLocalStorage<HandlerContext>()

/** The context of the running code; undefined outside of handlers and once the handler has finished. */
export function currentHandler(): HandlerContext | undefined {
  const context = storage.getStore()
  return context?.isFinished === false ? context : undefined
}

/** Runs a handler, or a part of it, in its context. */
export function runHandler<R>(context: HandlerContext, run: () => R): R {
  return storage.run(context, run)
}

const noHandler: HandlerContext = { dueAt: Infinity, isFinished: true, nestedCalls: undefined }

/** Runs code whose calls are independent of the handler that runs now. */
export function outsideHandler<R>(run: () => R): R {
  return currentHandler() === undefined ? run() : storage.run(noHandler, run)
}

/**
 * The refusal that a handler throws as a `TelepathineError`: this caller is denied, another worker may take the call,
 * or the call is lost as if with its worker. Undefined for other errors, also those of calls that the handler made.
 */
export function toRejection(thrown: unknown): RejectionReason | undefined {
  try {
    if (!(thrown instanceof TelepathineError) || thrown instanceof CallError) return undefined
    const { code } = thrown
    if (code === 'ERR_DENIED') return RejectionReason.denied
    if (code === 'ERR_DRAINING') return RejectionReason.draining
    return code === 'ERR_PEER_LOST' ? RejectionReason.lost : undefined
  } catch {
    // a proxy or a getter may throw when it is read
    return undefined
  }
}
