import { AsyncResource } from 'node:async_hooks'

const type = 'telepathine'

const root = new AsyncResource(type)
// Clears the stores that the root inherits if a request loads this module. Node.js has no public way to do that.
for (const key of Object.getOwnPropertySymbols(root)) {
  if (key.description === 'kResourceStore' || key.description === 'context_frame') Reflect.set(root, key, undefined)
}

/** Resources are made in batches, as entering the root costs as much as making a resource. */
const resourcePool: AsyncResource[] = []
const resourcePoolSize = 32

/**
 * Runs code in an empty async context: each `AsyncLocalStorage` has no store there, and neither has the code that it
 * starts. A shared timer, batch or socket keeps the context of the request that created it. User code that runs from
 * there would see the tenant, trace or transaction of that request.
 */
export function outsideRequest<R>(run: () => R): R {
  // Each run gets its own resource, or a store set by `enterWith` would leak into later runs.
  if (resourcePool.length === 0) root.runInAsyncScope(refill)
  return (resourcePool.pop() as AsyncResource).runInAsyncScope(run)
}

function refill(): void {
  while (resourcePool.length < resourcePoolSize) resourcePool.push(new AsyncResource(type))
}
