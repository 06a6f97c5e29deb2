import { createRefTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { requireCapability } from '../capabilities.js'
import type { Capabilities } from '../engine.js'
import { markUnsent } from '../failures.js'
import { isOutage, KeyQueue, type Operation, type StoreDeps } from './key-queue.js'
import { Semaphore } from '../../common/async/semaphore.js'

/**
 * Limits the number and total size of each store's concurrent reads and writes. Otherwise, a burst would become one
 * long commit, and delay jobs, locks and other stores.
 */
const storeConcurrencyLimits = { maxHolders: 1_000, maxWeight: 4 << 20 }

/** How long to wait for pending operations when the queue is closed. */
const shutdownTimeoutMs = 5_000

interface ActiveStore extends StoreDeps {
  readonly queues: Map<string, KeyQueue>
}

/** A `clear` call that hasn't finished, or several consecutive ones with the same prefix. */
interface PendingClear {
  readonly store: string
  readonly prefix: string
  readonly finished: Promise<void>
  /** The operations that followed each call, in call order. All but the last group run before the keys are deleted. */
  readonly groups: BlockedOperation[][]
  hasStarted: boolean
}

interface BlockedOperation {
  readonly key: string
  readonly start: () => void
  readonly reject: (error: unknown) => void
}

/** Orders and tracks this process's in-flight operations on a queue's stores. */
export class KeyQueues {
  readonly engine: Capabilities
  readonly clock: Clock
  /** The stores that have in-flight operations. Bounded by the number of concurrent calls. */
  readonly #activeStores = new Map<string, ActiveStore>()
  /** The unfinished `clear` calls, oldest first. Bounded by the number of concurrent calls. */
  readonly #clears = new Set<PendingClear>()

  constructor(engine: Capabilities, clock: Clock) {
    this.engine = engine
    this.clock = clock
  }

  get isIdle(): boolean {
    return this.#activeStores.size + this.#clears.size === 0
  }

  /** Runs an operation after all earlier operations on the same key, including any `clear` that matches the key. */
  add(store: string, key: string, operation: Operation): Promise<unknown> {
    // Overlapping clears run in order, so it is enough to wait for the last one.
    let last: PendingClear | undefined
    for (const clear of this.#clears) if (clear.store === store && key.startsWith(clear.prefix)) last = clear
    if (last === undefined) return this.#enqueue(store, key, operation)
    const blocked = last.groups.at(-1) as BlockedOperation[]
    return new Promise((resolve, reject) => {
      blocked.push({ key, start: () => resolve(this.#enqueue(store, key, operation)), reject })
    })
  }

  /**
   * Runs `deleteKeys` after all earlier operations on the keys that start with `prefix`, and before all later ones.
   * If it fails because of an outage, the operations that wait for it are rejected too. They would otherwise time out
   * one group after another.
   *
   * Calls that are waiting for the same prefix share one run of `deleteKeys`, so that frequent ones build no backlog.
   */
  clear(store: string, prefix: string, deleteKeys: () => Promise<void>): Promise<void> {
    const earlier = this.#findClears(store, prefix)
    const last = earlier.at(-1)
    if (last?.prefix === prefix && !last.hasStarted) {
      last.groups.push([])
      return last.finished
    }
    const groups: BlockedOperation[][] = [[]]
    const run = async (): Promise<void> => {
      try {
        await waitForClears(earlier)
        clear.hasStarted = true
        for (const group of groups.splice(0, groups.length - 1)) this.#startAsIfCleared(store, group)
        await this.#waitForKeys(store, prefix)
        await deleteKeys()
      } catch (error) {
        if (isOutage(error)) for (const { reject } of groups.splice(0).flat()) reject(markUnsent(error))
        throw error
      } finally {
        // Do both in one tick, so that a new operation can't overtake the blocked ones.
        this.#clears.delete(clear)
        for (const { start } of groups.flat()) start()
      }
    }
    const clear: PendingClear = { store, prefix, groups, hasStarted: false, finished: run() }
    this.#clears.add(clear)
    return clear.finished
  }

  /**
   * Resolves when all currently pending operations on the keys that start with `prefix` have finished. Rejects if one
   * of them is a `clear` that fails because of an outage.
   */
  async waitForPending(store: string, prefix: string): Promise<void> {
    await waitForClears(this.#findClears(store, prefix))
    await this.#waitForKeys(store, prefix)
  }

  /** Resolves when the currently pending operations have finished, or after five seconds. */
  async drain(): Promise<void> {
    const ends = [
      ...Array.from(this.#activeStores.keys(), (store) => this.#waitForKeys(store, '')),
      ...Array.from(this.#clears, ({ store, prefix, finished }) =>
        finished.finally(() => this.#waitForKeys(store, prefix)),
      ),
    ]
    await settledWithin(createRefTimers(this.clock), shutdownTimeoutMs, ends)
  }

  #findClears(store: string, prefix: string): PendingClear[] {
    return [...this.#clears].filter(
      (clear) => clear.store === store && (clear.prefix.startsWith(prefix) || prefix.startsWith(clear.prefix)),
    )
  }

  /**
   * Starts the operations that followed a `clear` call that is merged with a later one, by deleting their keys first.
   */
  #startAsIfCleared(store: string, group: readonly BlockedOperation[]): void {
    // A failed deletion is reported by the operations that share its batch.
    for (const key of new Set(group.map((each) => each.key)))
      this.#enqueue(store, key, { kind: 'delete' }).catch(() => undefined)
    for (const { start } of group) start()
  }

  async #waitForKeys(store: string, prefix: string): Promise<void> {
    const queues = [...(this.#activeStores.get(store)?.queues ?? [])]
    await Promise.allSettled(queues.flatMap(([key, queue]) => (key.startsWith(prefix) ? [queue.lastOperation] : [])))
  }

  #enqueue(store: string, key: string, operation: Operation): Promise<unknown> {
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

  #activateStore(store: string): ActiveStore {
    const engine = requireCapability(this.engine, 'stores', 'queue.store()')
    const limit = new Semaphore(storeConcurrencyLimits)
    const active = { engine, store, clock: this.clock, limit, queues: new Map<string, KeyQueue>() }
    this.#activeStores.set(store, active)
    return active
  }
}

/** Resolves when the clears have finished. Rejects if one of them fails because of an outage. */
async function waitForClears(clears: readonly PendingClear[]): Promise<void> {
  for (const { finished } of clears) {
    await finished.catch((error: unknown) => {
      if (isOutage(error)) throw markUnsent(error)
    })
  }
}
