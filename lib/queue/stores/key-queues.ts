import { createRefTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { requireCapability } from '../capabilities.js'
import type { Capabilities } from '../engine.js'
import { KeyQueue, type Operation, type StoreDeps } from './key-queue.js'
import { Semaphore } from '../../common/async/semaphore.js'

/**
 * Limits the number and total size of each store's concurrent reads and writes. Otherwise, a burst would become one
 * long commit, or one large message to the engine's thread, and delay jobs, locks and other stores.
 */
const storeConcurrencyLimits = { maxHolders: 1_000, maxWeight: 4 << 20 }

/** How long to wait for pending operations when the queue is closed. */
const shutdownTimeoutMs = 5_000

interface ActiveStore extends StoreDeps {
  readonly queues: Map<string, KeyQueue>
}

/** Tracks this process's in-flight operations on a queue's stores. */
export class KeyQueues {
  readonly engine: Capabilities
  readonly clock: Clock
  /** The stores that have in-flight operations. Bounded by the number of concurrent calls. */
  readonly #activeStores = new Map<string, ActiveStore>()
  readonly #bulkOperations = new Set<Promise<void>>()

  constructor(engine: Capabilities, clock: Clock) {
    this.engine = engine
    this.clock = clock
  }

  get isIdle(): boolean {
    return this.#activeStores.size + this.#bulkOperations.size === 0
  }

  /** Runs an operation after all earlier operations on the same key. */
  add(store: string, key: string, operation: Operation): Promise<unknown> {
    const active = this.#activeStores.get(store) ?? this.#activateStore(store)
    const { queues } = active
    let queue = queues.get(key)
    if (queue === undefined) {
      queue = new KeyQueue(active, key, () => {
        queues.delete(key)
        if (queues.size === 0) this.#activeStores.delete(store)
      })
      queues.set(key, queue)
    }
    return queue.add(operation)
  }

  /** Runs an operation that affects many keys, and makes {@link KeyQueues.drain} wait for it. */
  trackBulkOperation(run: () => Promise<void>): Promise<void> {
    const running = run()
    this.#bulkOperations.add(running)
    return running.finally(() => this.#bulkOperations.delete(running))
  }

  /** Resolves when all currently pending operations on a store's keys have finished. */
  async waitForPending(store: string): Promise<void> {
    await Promise.allSettled(
      Array.from(this.#activeStores.get(store)?.queues.values() ?? [], ({ lastOperation }) => lastOperation),
    )
  }

  /** Resolves when the currently pending operations have finished, or after five seconds. */
  async drain(): Promise<void> {
    const ends = [
      ...this.#bulkOperations,
      ...Array.from(this.#activeStores.keys(), (store) => this.waitForPending(store)),
    ]
    await settledWithin(createRefTimers(this.clock), shutdownTimeoutMs, ends)
  }

  #activateStore(store: string): ActiveStore {
    const engine = requireCapability(this.engine, 'stores', 'queue.store()')
    const limit = new Semaphore(storeConcurrencyLimits)
    const active = { engine, store, clock: this.clock, limit, queues: new Map<string, KeyQueue>() }
    this.#activeStores.set(store, active)
    return active
  }
}
