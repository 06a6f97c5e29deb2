import { AsyncResource } from 'node:async_hooks'
import type { EventEmitter } from 'node:events'

const asyncResourceType = 'telepathine'

const rootResource = new AsyncResource(asyncResourceType)
// If this module is loaded during a request, the root resource inherits that request's `AsyncLocalStorage` stores, so
// clear them. Node.js has no public API for that.
for (const key of Object.getOwnPropertySymbols(rootResource)) {
  if (key.description === 'kResourceStore' || key.description === 'context_frame')
    Reflect.set(rootResource, key, undefined)
}

/**
 * A pool of unused `AsyncResource`s with an empty context. They must be created inside the scope of `rootResource`.
 * Entering that scope costs as much as creating a resource, so the pool is refilled in batches.
 */
const resourcePool: AsyncResource[] = []
const resourcePoolSize = 32

/**
 * Runs a function in an empty async context, where neither it nor anything it starts sees an `AsyncLocalStorage` store.
 * A shared timer, batch or socket inherits the context of the request that created it, so user code called from there
 * would otherwise see that request's tenant, trace or transaction.
 */
export function outsideRequest<R>(run: () => R): R {
  return takeEmptyContext().runInAsyncScope(run)
}

/** Returns the context that {@link outsideRequest} would use, for a hot path that avoids creating a closure. */
export function takeEmptyContext(): AsyncResource {
  // Each run gets its own resource, or a store set by `enterWith` would leak into later runs.
  if (resourcePool.length === 0) rootResource.runInAsyncScope(refillResourcePool)
  return resourcePool.pop() as AsyncResource
}

/** Runs a function in a copy of the current async context, so that a store that it enters doesn't leak out. */
export function inContextCopy<R>(run: () => R): R {
  return new AsyncResource(asyncResourceType).runInAsyncScope(run)
}

/** Like `emitter.emit()`, but each listener starts with an empty async context. */
export function emitOutsideRequest<Events extends Record<keyof Events, unknown[]>, Name extends keyof Events & string>(
  emitter: EventEmitter<Events>,
  name: Name,
  ...values: Events[Name]
): void {
  for (const listener of (emitter as EventEmitter).rawListeners(name))
    outsideRequest(() => Reflect.apply(listener, emitter, values))
}

function refillResourcePool(): void {
  while (resourcePool.length < resourcePoolSize) resourcePool.push(new AsyncResource(asyncResourceType))
}
