import { keepingAlive } from '../../common/async/timers.js'
import { deferred, within } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import { happens, type Random } from '../../common/pure/random.js'
import { EmbeddedEngine, type EmbeddedHost } from '../embedded/engine.js'
import type { Engine } from '../engine.js'
import { EmbeddedJobStore } from '../embedded/job-store.js'
import type { Faults } from './faults.js'
import { MemoryTable } from './table.js'

/** The state shared by all processes that use an in-memory queue. */
export class MemoryStore {
  readonly table = new MemoryTable()
  readonly connections = new Set<MemoryConnection>()
  readonly keepMs: number
  #ids = 0

  constructor(keepMs: number) {
    this.keepMs = keepMs
  }

  /** Registers a process, and returns its id. */
  enter(): string {
    const process = `p${++this.#ids}`
    new EmbeddedJobStore(this.table).enter(process)
    return process
  }
}

export interface ConnectionDeps {
  readonly store: MemoryStore
  readonly clock: Clock
  readonly random: Random
  readonly faults: () => Faults
}

/** Blocks a crashed process forever. Each call creates a new promise, so that its callbacks can be collected. */
const never = (): Promise<never> => new Promise(() => undefined)

/** One process's connection to an in-memory queue, with simulated latency and failures. */
export class MemoryConnection implements EmbeddedHost {
  readonly table: MemoryTable
  readonly process: string
  readonly clock: Clock
  readonly engine: Engine
  readonly #deps: ConnectionDeps
  readonly #embedded: EmbeddedEngine
  /** Functions that end a delay early. */
  readonly #delays = new Set<() => void>()
  #isClosing = false
  #isCrashed = false

  constructor(deps: ConnectionDeps) {
    const { store, clock } = deps
    this.#deps = deps
    this.table = store.table
    this.process = store.enter()
    this.clock = clock
    this.#embedded = new EmbeddedEngine(this, store.keepMs)
    this.engine = this.#withFaults(this.#embedded)
    store.connections.add(this)
  }

  /** Simulates a crash: the process gets no more responses, and the others reclaim what it held. */
  crash(): void {
    this.#isCrashed = true
    void this.close()
  }

  soon(run: () => void): void {
    // Virtual time doesn't advance between simulation runs, and a test may await a call at that point.
    if (this.clock.simulated === undefined) setImmediate(run)
    else queueMicrotask(run)
  }

  async transaction(act: () => void): Promise<void> {
    await this.#travel()
    this.refresh()
    act()
    await this.#travel()
  }

  refresh(): void {
    if (this.#deps.faults().isAway) throw new TelepathineError('ERR_QUEUE', 'the queue is unreachable (isAway)')
  }

  notify(lines: readonly string[]): void {
    this.#toOthers((other) => {
      for (const line of lines) other.notified(line)
    })
  }

  async close(): Promise<void> {
    if (this.#deps.store.connections.delete(this)) this.#toOthers((other) => other.died(this.process))
  }

  #toOthers(report: (other: EmbeddedEngine) => void): void {
    for (const other of this.#deps.store.connections) {
      if (other !== this) other.clock.soon(() => other.#isCrashed || report(other.#embedded))
    }
  }

  /** Simulates one-way latency. */
  async #travel(): Promise<void> {
    const { faults, random } = this.#deps
    const [shortest, longest] = faults().latencyMs
    if (longest > 0 && !this.#isClosing) {
      const { promise: cutShort, resolve: end } = deferred()
      this.#delays.add(end)
      await within(keepingAlive(this.clock), shortest + random.unit() * (longest - shortest), cutShort)
      this.#delays.delete(end)
    }
    if (this.#isCrashed) await never()
  }

  #failWith(chance: number): void {
    if (!happens(this.#deps.random, chance)) return
    throw new TelepathineError('ERR_QUEUE', 'simulated random queue failure (failures)')
  }

  #withFaults(engine: EmbeddedEngine): Engine {
    const { clock, random, faults } = this.#deps
    type Call<A extends unknown[], R> = (...args: A) => Promise<R>
    /** Wraps a call that acquires a resource that only its result can release. It fails only before taking effect. */
    const begins =
      <A extends unknown[], R>(call: Call<A, R>): Call<A, R> =>
      async (...args) => {
        if (this.#isCrashed) await never()
        this.#failWith(faults().failures)
        return call.apply(engine, args)
      }
    /** Wraps a write, which may fail before or after its effect. Its transaction adds the delay. */
    const writes =
      <A extends unknown[], R>(call: Call<A, R>): Call<A, R> =>
      async (...args) => {
        if (this.#isCrashed) await never()
        const half = faults().failures / 2
        this.#failWith(half)
        const result = await call.apply(engine, args)
        this.#failWith(half / (1 - half))
        return result
      }
    const reads =
      <A extends unknown[], R>(call: Call<A, R>): Call<A, R> =>
      async (...args) => {
        await this.#travel()
        const result = await writes(call)(...args)
        await this.#travel()
        return result
      }
    const { locks, records, values, stores, control, lists } = engine
    return {
      priorityMax: engine.priorityMax,
      get random() {
        return clock.simulated && random
      },
      locks: { lock: begins(locks.lock) },
      records: {
        all: reads(records.all),
        get: reads(records.get),
        changes: reads(records.changes),
        replace: writes(records.replace),
      },
      values: {
        get: reads(values.get),
        replace: writes(values.replace),
        all: reads(values.all),
        keys: reads(values.keys),
      },
      stores: {
        get: reads(stores.get),
        change: writes(stores.change),
        changeInPlace: writes(stores.changeInPlace),
        keys: reads(stores.keys),
        clear: writes(stores.clear),
      },
      control: {
        has: reads(control.has),
        cancel: writes(control.cancel),
        onCancel: control.onCancel,
        rules: reads(control.rules),
        setRule: writes(control.setRule),
        park: writes(control.park),
        begin: writes(control.begin),
        refund: writes(control.refund),
        readiness: writes(control.readiness),
      },
      deduping: { add: writes(engine.deduping.add) },
      lists: { page: reads(lists.page), held: reads(lists.held), survey: reads(lists.survey) },
      join: writes(engine.join),
      add: writes(engine.add),
      consume: begins(engine.consume),
      isCurrent: reads(engine.isCurrent),
      finish: writes(engine.finish),
      requeue: writes(engine.requeue),
      bury: writes(engine.bury),
      outcome: reads(engine.outcome),
      watch: begins(engine.watch),
      find: reads(engine.find),
      dead: reads(engine.dead),
      revive: writes(engine.revive),
      discard: writes(engine.discard),
      depths: reads(engine.depths),
      putBlob: writes(engine.putBlob),
      blob: reads(engine.blob),
      dropBlob: writes(engine.dropBlob),
      lost: () => engine.lost(),
      close: async () => {
        this.#isClosing = true
        for (const end of this.#delays) end()
        if (!this.#isCrashed) await engine.close()
      },
    }
  }
}
