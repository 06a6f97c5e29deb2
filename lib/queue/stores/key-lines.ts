import { keepingAlive } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { need } from '../capabilities.js'
import type { Capabilities } from '../engine.js'
import { KeyLine, type Operation, type StoreDeps } from './key-line.js'
import { Semaphore } from '../../common/async/semaphore.js'

/**
 * Limits the number and total size of each store's in-flight rounds. Otherwise a burst would become one long commit, or
 * one large message to the engine's thread, and delay jobs, locks and other stores.
 */
const roundLimits = { holdersMax: 1_000, weightMax: 4 << 20 }

/** How long to wait for pending operations when the queue is closed. */
const endMs = 5_000

interface BusyStore extends StoreDeps {
  readonly lines: Map<string, KeyLine>
}

/** Tracks this process's in-flight operations on a queue's stores. */
export class KeyLines {
  readonly engine: Capabilities
  readonly clock: Clock
  /** The stores with running operations. Bounded by what the callers request at a time. */
  readonly #stores = new Map<string, BusyStore>()
  readonly #tracked = new Set<Promise<void>>()

  constructor(engine: Capabilities, clock: Clock) {
    this.engine = engine
    this.clock = clock
  }

  get isIdle(): boolean {
    return this.#stores.size + this.#tracked.size === 0
  }

  /** Runs an operation after the earlier ones of its key. */
  add(store: string, key: string, operation: Operation): Promise<unknown> {
    const busy = this.#stores.get(store) ?? this.#begin(store)
    const { lines } = busy
    let line = lines.get(key)
    if (line === undefined) {
      line = new KeyLine(busy, key, () => {
        lines.delete(key)
        if (lines.size === 0) this.#stores.delete(store)
      })
      lines.set(key, line)
    }
    return line.add(operation)
  }

  /** Runs an operation on many keys, for which {@link KeyLines.end} waits. */
  track(run: () => Promise<void>): Promise<void> {
    const running = run()
    this.#tracked.add(running)
    return running.finally(() => this.#tracked.delete(running))
  }

  /** Resolves when the present operations on the keys of a store have ended. */
  async settled(store: string): Promise<void> {
    await Promise.allSettled(Array.from(this.#stores.get(store)?.lines.values() ?? [], ({ last }) => last))
  }

  /** Resolves when the currently pending operations have finished, or after five seconds. */
  async end(): Promise<void> {
    const ends = [...this.#tracked, ...Array.from(this.#stores.keys(), (store) => this.settled(store))]
    await settledWithin(keepingAlive(this.clock), endMs, ends)
  }

  #begin(store: string): BusyStore {
    const engine = need(this.engine, 'stores', 'queue.store()')
    const limit = new Semaphore(roundLimits)
    const busy = { engine, store, clock: this.clock, limit, lines: new Map<string, KeyLine>() }
    this.#stores.set(store, busy)
    return busy
  }
}
