import { setMaxListeners } from 'node:events'
import { sleep } from '../../../lib/common/async/wait.js'
import { pick, type Random } from '../../../lib/common/pure/random.js'
import type { Clock } from '../../../lib/common/time/clock.js'
import { defineEntity, Entities, type Entity } from '../../../lib/entities/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import { CallError, Dispatcher, type MemoryQueue } from '../../../lib/work/index.js'
import type {
  EntityCall,
  EntityHistory,
  Instance,
  Listener,
  EntityProcess,
  MethodRun,
  ObservedState,
} from './history.js'
import { recoveryTimeMs, type CallStep, type Command, type Method, type OverloadStep, type World } from './plan.js'
import { runStop, type StopStep } from '../shutdown.js'

/** The state that all test programs in a run share. */
export interface EntityContext {
  readonly world: World
  readonly queue: MemoryQueue | undefined
  readonly history: EntityHistory
  readonly random: Random
  readonly now: () => number
}

interface RegisterState {
  last: number
  isKept: boolean
  hooks: number
}

type Register = Entity<RegisterState>

interface RegisterBehavior {
  hook(entity: Register, what: 'open' | 'close'): Promise<void>
  act(entity: Register, id: number): Promise<ObservedState>
}

/**
 * Defines a test entity that holds a single value (a register). Each write stores its call ID, and each call returns
 * the ID that was stored before it.
 */
function defineRegister({ idleMS }: World, behavior: RegisterBehavior) {
  return defineEntity('register', {
    state: (): RegisterState => ({ last: 0, isKept: false, hooks: 0 }),
    idleMS,
    open: (entity) => behavior.hook(entity, 'open'),
    close: (entity) => behavior.hook(entity, 'close'),
    methods: { act: (entity, id: number) => behavior.act(entity, id) },
  })
}

/** The test program for one process, which hosts and calls entities. It records instances and calls in the history. */
export class EntityProgram {
  readonly process: EntityProcess
  readonly queue: MemoryQueue | undefined
  readonly #context: EntityContext
  readonly #peer: Telepathine
  readonly #work: Dispatcher
  readonly #registers
  /** The process's clock, whose timers keep running after the peer has stopped. */
  readonly #clock: Clock
  readonly #instances = new WeakMap<object, Instance>()
  #pendingTasks = 0

  constructor(context: EntityContext, machine: number, peer: Telepathine) {
    const { world, history, queue, now } = context
    const { leaseMS, waitForLease, maxWaiting, maxPending } = world
    this.process = { machine, from: now(), to: Infinity, leavesAt: Infinity, wasKilled: false, grace: Infinity }
    history.processes.push(this.process)
    this.#context = context
    this.#peer = peer.on('error', (error: unknown) => this.#recordUnexpectedError(error))
    this.#clock = getPeerPort(peer).clock.simulated?.clock as Clock
    this.queue = queue?.of(peer)
    if (world.provesExits !== true) Reflect.deleteProperty(this.queue?.engine.values ?? {}, 'liveness')
    this.#work = new Dispatcher(peer, { queue, maxPending })
    const register = defineRegister(world, {
      hook: (entity, what) => this.#runHook(entity, what),
      act: (entity, id) => this.#trackTask(this.#runMethod(entity, id)),
    })
    const options = { host: machine < world.hosts, ...(queue && { leaseMS, waitForLease }), maxWaiting }
    this.#registers = new Entities(this.#work, register, options)
  }

  get isRunning(): boolean {
    return this.process.leavesAt === Infinity
  }

  /** Whether the process has no load generator, call, method or shutdown in progress. */
  get isIdle(): boolean {
    return !this.#isAlive || (this.isRunning && this.#pendingTasks === 0)
  }

  perform(command: Command): void {
    if (command.op === 'call') this.call(command)
    else if (command.op === 'load') void this.#trackTask(this.#generateLoad(command))
    else if (command.op === 'surge') void this.#trackTask(this.#generateOverload(command))
    else void this.#listen(command.key, command.ms)
  }

  /**
   * Calls an entity, and records the call in the history.
   *
   * @param onEnd called when the call succeeds or fails
   */
  call(step: CallStep, onEnd?: () => void): EntityCall {
    const { history, now } = this.#context
    const call: EntityCall = {
      id: history.calls.length + 1,
      step,
      by: this.process,
      from: now(),
      to: Infinity,
      runs: [],
    }
    history.calls.push(call)
    const ended = (end: Pick<EntityCall, 'response' | 'error'>): void => {
      if (this.#isAlive) Object.assign(call, end, { to: now() })
      onEnd?.()
    }
    const entity = this.#registers.get(`k${step.key}`, {
      timeout: step.timeout,
      signal: this.#abortAfter(step.abortMs),
    })
    this.#trackTask(entity.act(call.id)).then(
      (response) => ended({ response }),
      (error: unknown) => {
        if (!(error instanceof CallError)) return this.#recordUnexpectedError(error)
        ended({ error: { code: error.code, maybeExecuted: error.maybeExecuted, message: error.message } })
      },
    )
    return call
  }

  async #generateLoad({ ms, everyMs, methods, takesMs }: Extract<Command, { op: 'load' }>): Promise<void> {
    const { world, random, now } = this.#context
    for (const until = now() + ms; now() < until && this.isRunning; await sleep(this.#clock, everyMs)) {
      const method = pick(random, methods) as Method
      this.call({ op: 'call', key: random.below(world.keys), method, takesMs, heeds: false, timeout: 10_000 })
    }
  }

  async #generateOverload({ key, ms, slowMs, takesMs, heeds, timeout, everyMs }: OverloadStep): Promise<void> {
    const { now } = this.#context
    const surge = { key, endsAt: now() + ms, slowMs }
    const step = { op: 'call', method: 'write', heeds, timeout, surge } as const
    const lastAt = surge.endsAt + recoveryTimeMs({ timeout, takesMs }) + timeout
    for (let count = 0; now() < lastAt && this.isRunning; await sleep(this.#clock, everyMs)) {
      this.call({ ...step, key, takesMs })
      if (count++ % 8 === 0) this.call({ ...step, key: key + 1, takesMs: 0 })
    }
  }

  /** Returns how long a method should take. `last` is the ID of the call that wrote the entity's current state. */
  #methodDurationMs({ key, takesMs, surge }: CallStep, last: number): number {
    const { history, now } = this.#context
    if (surge?.key !== key) return takesMs
    if (now() < surge.endsAt) return Math.min(surge.slowMs, surge.endsAt - now())
    return (history.calls[last - 1]?.runs[0]?.from ?? 0) < surge.endsAt ? takesMs : 0
  }

  async #listen(key: number, ms: number | undefined): Promise<void> {
    const { history, now } = this.#context
    const listener: Listener = { key, by: this.process, from: now(), to: Infinity, readyAt: Infinity, heard: [] }
    history.listeners.push(listener)
    const hear = (id: number | 'missed'): void => void (this.#isAlive && listener.heard.push({ at: now(), id }))
    const signal = this.#abortAfter(ms)
    const events = this.#registers.listen(`k${key}`, { signal, onMissed: () => hear('missed') })
    events.ready.then(
      () => void (this.#isAlive && (listener.readyAt = now())),
      () => undefined,
    )
    let end: unknown = 'a listener has ended by itself'
    try {
      for await (const id of events) hear(id as number)
    } catch (error) {
      end = error
    }
    if (this.isRunning && signal?.aborted !== true) this.#recordUnexpectedError(end)
    listener.to = Math.min(listener.to, now())
  }

  async #runHook(entity: Register, what: 'open' | 'close'): Promise<void> {
    const { world, history, now } = this.#context
    if (what === 'open') {
      const key = Number(entity.key.slice(1))
      const instance: Instance = { key, by: this.process, token: entity.token, from: now(), to: Infinity }
      this.#instances.set(entity, instance)
      if (this.#isAlive) history.instances.push(instance)
      // Each method that watches this signal adds a listener that is never removed.
      setMaxListeners(0, entity.signal)
      onAbort(entity.signal, () => (instance.to = Math.min(instance.to, now())))
    }
    const run = this.#recordRun(entity, what)
    if (world.hooksWrite) entity.state.hooks++
    if (world.hookMs > 0) await sleep(this.#clock, world.hookMs)
    run.to = Math.min(run.to, now())
  }

  async #runMethod(entity: Register, id: number): Promise<ObservedState> {
    const { world, history, now } = this.#context
    const { step, runs } = history.calls[id - 1] as EntityCall
    const { method, heeds } = step
    const { state } = entity
    const takesMs = this.#methodDurationMs(step, state.last)
    const seen: ObservedState = { last: state.last, isKept: state.isKept }
    const run = this.#recordRun(entity, id)
    if (this.#isAlive) runs.push(run)
    const aborted = new AbortController()
    onAbort(entity.call?.signal, () => (run.abortedAt = now()))
    if (heeds && takesMs > 0)
      for (const signal of [entity.call?.signal, entity.signal]) onAbort(signal, () => aborted.abort())
    // Change the state before waiting, so that a missing rollback or a concurrent method would expose the change.
    if (method === 'delete') entity.delete()
    else if (method !== 'read') state.last = id
    if (method === 'keep' || method === 'release') entity.keepOpen((state.isKept = method === 'keep'))
    if (method !== 'read') entity.emit(id)
    if (world.nests && id % 3 === 0 && step.key + 1 < world.keys && run.from < history.healedAt) {
      const nested = { op: 'call', key: step.key + 1, method, takesMs: 0, heeds: false, timeout: 9_000 } as const
      await new Promise<void>((resolve) => this.call(nested, resolve))
    }
    if (takesMs > 0) await sleep(this.#clock, takesMs, aborted.signal)
    run.to = Math.min(run.to, now())
    if (aborted.signal.aborted) throw new Error('aborted')
    if (method === 'throw') throw new Error('as planned')
    return seen
  }

  #recordRun(entity: Register, what: MethodRun['what']): MethodRun {
    const { history, now } = this.#context
    const instance = this.#instances.get(entity) as Instance
    const run: MethodRun = { instance, what, saw: entity.state.last, from: now(), to: Infinity, abortedAt: Infinity }
    if (this.#isAlive) history.runs.push(run)
    return run
  }

  /** Shuts down gracefully, and then exits. */
  async stop(step: StopStep): Promise<void> {
    const { process } = this
    const { history, now } = this.#context
    process.leavesAt = now()
    const onStopCalled = (_: number, graceMs: number): void => {
      process.grace = Math.min(process.grace, now() - process.leavesAt + graceMs)
    }
    const onRejected = (error: unknown): void => {
      if (this.#isAlive) history.rejectedStops.push({ at: now(), by: process, message: String(error) })
    }
    await runStop(step, { peer: this.#peer, work: this.#work, clock: this.#clock, onStopCalled, onRejected })
    await this.queue?.close().catch(onRejected)
    await this.#peer.stop().catch(onRejected)
    this.recordExit(false)
  }

  recordExit(wasKilled: boolean): void {
    if (!this.#isAlive) return
    const { history, now } = this.#context
    const { process } = this
    const at = now()
    Object.assign(process, { to: at, leavesAt: Math.min(process.leavesAt, at), wasKilled })
    const own = [...history.instances, ...history.listeners].filter(({ by }) => by === process)
    for (const span of [...own, ...history.runs.filter(({ instance }) => instance.by === process)]) {
      span.to = Math.min(span.to, at)
    }
  }

  #trackTask<T>(task: Promise<T>): Promise<T> {
    const ended = (): void => void this.#pendingTasks--
    this.#pendingTasks++
    task.then(ended, ended)
    return task
  }

  #abortAfter(ms: number | undefined): AbortSignal | undefined {
    if (ms === undefined) return undefined
    const controller = new AbortController()
    this.#clock.after(ms, () => controller.abort())
    return controller.signal
  }

  /**
   * Whether the process hasn't exited yet. Callbacks must check this, because a killed process's promises can still
   * settle in a simulation.
   */
  get #isAlive(): boolean {
    return this.process.to === Infinity
  }

  #recordUnexpectedError(error: unknown): void {
    const { history, now } = this.#context
    if (this.#isAlive) history.errors.push({ at: now(), message: `${this.process.machine}: ${String(error)}` })
  }
}

function onAbort(signal: AbortSignal | undefined, run: () => void): void {
  if (signal?.aborted === true) run()
  else signal?.addEventListener('abort', run)
}
