import { keepingAlive } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { need } from '../capabilities.js'
import type { Capabilities } from '../engine.js'
import { KeyLine, type Operation } from './key-line.js'

/** How long operations have to end when the queue is closed. */
const endMs = 5_000

/** The operations that this process has under way in the stores of a queue. */
export class KeyLines {
  readonly engine: Capabilities
  readonly clock: Clock
  /** By store and key. Bounded by what the callers request at a time. */
  readonly #lines = new Map<string, Map<string, KeyLine>>()
  readonly #tracked = new Set<Promise<void>>()

  constructor(engine: Capabilities, clock: Clock) {
    this.engine = engine
    this.clock = clock
  }

  get isIdle(): boolean {
    return this.#lines.size + this.#tracked.size === 0
  }

  /** Runs an operation after the earlier ones of its key. */
  add(store: string, key: string, operation: Operation): Promise<unknown> {
    const lines = this.#lines.get(store) ?? new Map<string, KeyLine>()
    if (lines.size === 0) this.#lines.set(store, lines)
    let line = lines.get(key)
    if (line === undefined) {
      line = new KeyLine(need(this.engine, 'stores', 'queue.store()'), store, key, () => {
        lines.delete(key)
        if (lines.size === 0) this.#lines.delete(store)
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
    await Promise.allSettled(Array.from(this.#lines.get(store)?.values() ?? [], ({ last }) => last))
  }

  /** Resolves when the present operations have ended, at most five seconds later. */
  async end(): Promise<void> {
    const ends = [...this.#tracked, ...Array.from(this.#lines.keys(), (store) => this.settled(store))]
    await settledWithin(keepingAlive(this.clock), endMs, ends)
  }
}
