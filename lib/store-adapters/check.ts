import { invalidArgument } from '../common/arguments.js'
import type { Store } from '../queue/stores/store.js'

/**
 * Rejects anything that isn't a store, such as a queue or a shared map, which would otherwise fail only on the first
 * request or lose writes.
 */
export function checkStore<V>(adapter: string, store: unknown): Store<V> {
  const given = store as Partial<Store> | null | undefined
  if (typeof given?.update === 'function' && typeof given.keys === 'function') return store as Store<V>
  throw invalidArgument(`the store of ${adapter}`, store, 'the result of queue.store(name)')
}
