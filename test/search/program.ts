import { errorCodeOf } from '../../lib/common/thrown.js'
import type { TelepathineOptions } from '../../lib/peer/options.js'
import type { SharedMap } from '../../lib/maps/map.js'
import type { Telepathine } from '../../lib/telepathine.js'
import type { Release } from '../../simulation/release.js'
import { CallProgram } from './calls/program.js'
import type { FactData, PeerSnapshot } from './facts.js'
import {
  timingPresets,
  stopTimeoutMs,
  type Command,
  type Feature,
  type HandlerKind,
  type Limits,
  type WriteRate,
  type World,
} from './plan.js'
import { takeLostWritesWarning } from './prepare.js'
import {
  maxEncodedBytes,
  getValueId,
  idsPerProcess,
  isNested,
  createValue,
  overwriteBuffers,
  type Payload,
} from './values.js'
import { beliefPrefix, readView, viewChecksum } from './view.js'
import { WriterIdWatcher } from './writer-ids.js'

/** The settings that a process is started with. */
export interface ProcessSetup {
  /** The number of the process within its run, starting at 1. */
  readonly number: number
  readonly world: World
  readonly limits: Limits
  readonly listens: boolean
  readonly counterHandoff: boolean
  readonly joinTimeoutMs: number | undefined
  readonly seeds: readonly string[]
}

/** Abstracts the differences between a simulated process and a real one. */
export interface ProcessEnvironment {
  readonly release: Release
  readonly port: number
  readonly options: TelepathineOptions
  wall(): number
  after(ms: number, run: () => void): void
  /** Blocks the event loop, as a long computation would. */
  block(ms: number): void
  report(data: FactData): void
}

/** A command from the plan, or an internal command that `SearchOperator` sends to implement a step such as `settle`. */
export type OperatorCommand =
  | Command
  | { readonly op: 'start' | 'drain' | 'disarm' | 'view' | 'inspect' | 'poll' | 'sum' }
  | { readonly op: 'addPeer'; readonly address: string }
  | { readonly op: 'probe'; readonly targets: readonly string[]; readonly timeout: number }

const maxRetainedValues = 2_000

/** An error that a handler throws on purpose. */
class IntentionalError extends Error {}

/**
 * The test application that each process runs. It executes commands through the public API only, and reports everything
 * that it does and observes.
 */
export class SearchProgram {
  readonly #setup: ProcessSetup
  readonly #env: ProcessEnvironment
  readonly #peer: Telepathine
  readonly #maps: readonly SharedMap[] = []
  readonly #calls: CallProgram | undefined
  readonly #writerIds: WriterIdWatcher | undefined
  #lastId: number
  /** Incremented by each shutdown, which cancels any write loops that are waiting for the `drain` event. */
  #stopCount = 0
  /**
   * Incremented by each `disarm` command, to cancel any steady-rate writes (commands with a `pace`) that are in
   * progress.
   */
  #cancelWritesCount = 0
  #isRunning = false
  readonly #commandsByHandler = new Map<HandlerKind, Command>()
  readonly #retainedValues: (readonly [value: unknown, id: number])[] = []
  readonly #presenceEntries: (readonly [end: () => void, id: number])[] = []

  constructor(setup: ProcessSetup, env: ProcessEnvironment) {
    this.#setup = setup
    this.#env = env
    this.#lastId = setup.number * idsPerProcess
    const { world, seeds, limits, counterHandoff } = setup
    const options = { ...timingPresets[world.pace].options, udp: world.udp, ...limits, counterHandoff, ...env.options }
    const peer = (this.#peer = new env.release.Telepathine(env.port, seeds, options))
    if (this.#hasFeature('maps'))
      this.#maps = ['even', 'odd'].map((name) => peer.map(name, { deletionMS: world.deletionMS }))
    if (this.#hasFeature('counters')) this.#writerIds = new WriterIdWatcher(peer, env.report, env.release)
    this.#watchPeers()
    this.#watchData()
    if (this.#hasFeature('calls')) this.#calls = this.#createCallProgram()
  }

  execute(order: OperatorCommand): void {
    const peer = this.#peer
    const { report } = this.#env
    if (order.op === 'start') return this.#start()
    if (!this.#isRunning) return
    switch (order.op) {
      case 'set':
        return this.#hasFeature(order.space) ? this.#repeatWrite(order, (key) => this.#set(order, key)) : undefined
      case 'default':
        return this.#hasFeature('maps') ? this.#repeatWrite(order, (key) => this.#setDefault(order, key)) : undefined
      case 'delete':
        return this.#hasFeature(order.space) ? this.#repeatWrite(order, (key) => this.#delete(order, key)) : undefined
      case 'say':
        return this.#hasFeature('events') ? this.#repeatWrite(order, () => this.#say(order)) : undefined
      case 'call':
        return this.#calls?.call(order)
      case 'track':
        return this.#hasFeature('presence') ? this.#repeatWrite(order, () => this.#track(order.name)) : undefined
      case 'untrack':
        return this.#repeatWrite(order, () => this.#untrack())
      case 'add':
        return this.#hasFeature('counters') ? this.#repeatWrite(order, () => this.#add(order.amount)) : undefined
      case 'probe':
        return this.#calls?.probe(order.targets, order.timeout)
      case 'react':
        return void this.#commandsByHandler.set(order.on, order.command)
      case 'disarm':
        this.#cancelWritesCount++
        this.#commandsByHandler.clear()
        this.#calls?.stopSlowHandlers()
        return report({ is: 'summed', sum: 0 })
      case 'throw':
        report({ is: 'threw' })
        throw new IntentionalError('thrown on purpose')
      case 'stop':
      case 'drain':
        return void this.#stop(order.op === 'drain')
      case 'addPeer':
        return void peer.addPeer(order.address)
      case 'view':
        this.#calls?.onSettled()
        return report({ is: 'viewed', view: this.#readView() })
      case 'inspect':
        return report({ is: 'inspected', view: this.#readView() })
      case 'poll':
        return report({ is: 'polled', view: this.#readView() })
      case 'sum':
        return report({ is: 'summed', sum: viewChecksum(this.#readView()) + (this.#calls?.activityCount() ?? 0) })
    }
  }

  #hasFeature(feature: Feature): boolean {
    return this.#setup.world.features.includes(feature)
  }

  #start(): void {
    this.#isRunning = true
    this.#peer.start()
    void this.#awaitJoin()
    const { joinTimeoutMs } = this.#setup
    if (joinTimeoutMs !== undefined) void this.#tryJoin(joinTimeoutMs)
  }

  /** Calls `joined()` again after each rejection, until it resolves or the peer stops. */
  async #awaitJoin(): Promise<void> {
    const peer = this.#peer
    let outcome = await this.#tryJoin()
    while (outcome === 'rejected') outcome = await this.#tryJoin()
    if (outcome === 'ended') return
    this.#env.report({ is: 'joined', view: this.#readView(), isComplete: peer.isComplete, isFounder: peer.isFounder })
  }

  async #tryJoin(timeout?: number): Promise<'resolved' | 'rejected' | 'ended'> {
    const { report } = this.#env
    const stops = this.#stopCount
    try {
      await (timeout === undefined ? this.#peer.joined() : this.#peer.joined({ timeout }))
      return stops === this.#stopCount ? 'resolved' : 'ended'
    } catch (error) {
      const code = codeOf(error)
      if (code === 'ERR_DENIED' || code === 'ERR_TIMEOUT') {
        if (stops !== this.#stopCount) return 'ended'
        report({ is: 'unjoined', code, timeout, isComplete: this.#peer.isComplete })
        return 'rejected'
      }
      if (code !== 'ERR_STOPPED') report({ is: 'broke', how: 'crash', message: `joined(): ${String(error)}` })
      return 'ended'
    }
  }

  async #stop(drains: boolean): Promise<void> {
    this.#isRunning = false
    this.#stopCount++
    this.#commandsByHandler.clear()
    this.#env.report({ is: 'stopping', view: this.#readView() })
    if (drains) {
      await this.#calls?.stop().catch((thrown: unknown) => {
        if (!isLostPush(thrown as Error)) throw thrown
      })
    }
    const error = await this.#peer
      .stop({ timeoutMS: stopTimeoutMs * timingPresets[this.#setup.world.pace].slowness })
      .catch((thrown: unknown) => {
        if (codeOf(thrown) !== 'ERR_TIMEOUT' && codeOf(thrown) !== 'ERR_PEER_LOST') throw thrown
        return thrown as Error
      })
    // The model checks that a fault justifies either report.
    if (await takeLostWritesWarning(this.#peer.name)) this.#env.report({ is: 'unshared' })
    else if (error !== undefined && !isLostPush(error)) this.#env.report({ is: 'unconfirmed', message: String(error) })
    this.#env.report({ is: 'stopped', view: this.#readView() })
  }

  // ---- Handlers

  #watchPeers(): void {
    const peer = this.#peer
    const { report } = this.#env
    peer.on('start', () => report({ is: 'listening' }))
    peer.on('peer:new', ({ name }) => report({ is: 'peer:new', peer: name }))
    peer.on('peer:start', (name) => this.#onHandlerCalled('peer:start', { is: 'peer:start', peer: name }))
    peer.on('peer:stop', (name, reason) => this.#onHandlerCalled('peer:stop', { is: 'peer:stop', peer: name, reason }))
    peer.on('peer:forgotten', (name) => report({ is: 'peer:forgotten', peer: name }))
    peer.on('peer:rejected', (rejection) =>
      report({ is: 'peer:rejected', code: rejection.code, reason: rejection.reason }),
    )
    peer.on('drain', () => report({ is: 'drained' }))
    peer.on('error', (error) => {
      if (!isFailedPush(error))
        report({ is: 'error', message: String(error), isOwn: error instanceof IntentionalError })
    })
  }

  #watchData(): void {
    const peer = this.#peer
    const { report } = this.#env
    peer.hear('event', (data, from) =>
      this.#onHandlerCalled('hear', { is: 'heard', peer: from, id: this.#retain(data) }),
    )
    peer.on('events:missed', (from, count) => report({ is: 'missed', peer: from, count }))
    if (this.#hasFeature('beliefs')) {
      peer.believe(`${beliefPrefix}*`, (from, value, key) => {
        report({
          is: 'saw',
          space: 'beliefs',
          peer: from,
          key: key.slice(beliefPrefix.length),
          id: this.#retain(value),
        })
      })
    }
    if (this.#hasFeature('presence')) {
      const online = peer.presence('online')
      online.on('join', (_, entry) => {
        this.#onHandlerCalled('join', { is: 'entered', peer: entry.peer, id: this.#retain(entry.meta) })
      })
      online.on('leave', (_, entry) => report({ is: 'left', peer: entry.peer, id: getValueId(entry.meta) }))
    }
    if (!this.#setup.listens) return
    peer.know('*', (from, value, key) => {
      this.#onHandlerCalled('know', { is: 'saw', space: 'keys', peer: from, key, id: this.#retain(value) })
    })
    const gone = (from: string, key: string): void => {
      if (!key.startsWith(beliefPrefix)) report({ is: 'saw', space: 'keys', peer: from, key, id: undefined })
    }
    peer.on('delete', gone).on('key:expired', gone)
    for (const map of this.#maps) {
      map.on('change', (key, value, by) => {
        const id = value === undefined ? undefined : this.#retain(value)
        this.#onHandlerCalled('change', { is: 'saw', space: 'maps', peer: by, key, id })
      })
    }
  }

  #createCallProgram(): CallProgram {
    return new CallProgram(this.#peer, this.#setup.world.calls, {
      ...this.#env,
      nextId: () => ++this.#lastId,
      keep: (value) => this.#retain(value),
      handle: (data) => this.#onHandlerCalled('serve', data),
    })
  }

  #onHandlerCalled(handler: HandlerKind, data: FactData): void {
    this.#env.report(data)
    const command = this.#commandsByHandler.get(handler)
    if (command === undefined) return
    this.#commandsByHandler.delete(handler)
    // An error in a service handler is sent to the caller instead of being emitted as `error`, so don't report it as
    // thrown.
    if (handler === 'serve' && command.op === 'throw') throw new IntentionalError('failed on purpose')
    this.execute(command)
  }

  /**
   * Returns a value's ID. Also retains up to `maxRetainedValues` objects, to check later that the peer hasn't modified
   * them.
   */
  #retain(value: unknown): number {
    const id = getValueId(value)
    if (typeof value === 'object' && this.#retainedValues.length < maxRetainedValues)
      this.#retainedValues.push([value, id])
    return id
  }

  // ---- Commands

  /** Repeats a write `count` times, or until it throws. Like `set`, `write` returns false to signal backpressure. */
  #repeatWrite(order: RepeatableCommand, write: (key: string) => boolean, first = 0): void {
    const { op, key = '', count = 1, heedsDrain = false, shape = 'number', size = 0, pace } = order
    const { report } = this.#env
    const [stops, disarms] = [this.#stopCount, this.#cancelWritesCount]
    const resumeAt = (next: number) => (): void => {
      const hasEnded = stops !== this.#stopCount || (pace !== undefined && disarms !== this.#cancelWritesCount)
      if (!hasEnded) this.#repeatWrite(order, write, next)
    }
    let isAwaitingDrain = false
    for (let i = first; i < count && stops === this.#stopCount; i++) {
      const numbered = count === 1 ? key : `${key}${(i * (pace?.stride ?? 1)) % (pace?.keys ?? count)}`
      let hasRoom: boolean
      try {
        hasRoom = write(numbered)
      } catch (error) {
        const sizes = { keyBytes: Buffer.byteLength(numbered), bytes: maxEncodedBytes({ shape, size }) }
        const facts = { op, code: codeOf(error), message: String(error), isNested: isNested({ shape, size }) }
        return report({ is: 'refused', isShared: op === 'add' || order.space === 'maps', ...facts, ...sizes })
      }
      if (!hasRoom && !isAwaitingDrain) report({ is: 'held' })
      isAwaitingDrain ||= !hasRoom
      if (!hasRoom && heedsDrain) return void this.#peer.once('drain', resumeAt(i + 1))
      if (pace !== undefined) return this.#env.after(pace.everyMs, resumeAt(i + 1))
    }
  }

  #set(order: Extract<Command, { op: 'set' }>, key: string): boolean {
    const { space, ttlMs = Infinity } = order
    const id = ++this.#lastId
    const value = createValue(id, order)
    const { store, name } = this.#resolveStore(space, key)
    const over = space === 'keys' ? undefined : readId(store.get(name))
    const hasRoom = store.set(name, value, ttlMs === Infinity ? undefined : this.#env.wall() + ttlMs)
    overwriteBuffers(value)
    this.#env.report({ is: 'set', space, key, id, bytes: maxEncodedBytes(order), ttlMs, over })
    return hasRoom
  }

  #setDefault(order: Extract<Command, { op: 'default' }>, key: string): boolean {
    const { report } = this.#env
    const id = ++this.#lastId
    const value = createValue(id, order)
    const map = this.#getMapForKey(key)
    const [over, defaultAt] = [readId(map.get(key)), this.#env.wall()]
    const hasRoom = map.setDefault(key, value)
    overwriteBuffers(value)
    const read = readId(map.get(key))
    if (read === id)
      report({ is: 'set', space: 'maps', key, id, bytes: maxEncodedBytes(order), ttlMs: Infinity, over, defaultAt })
    report({ is: 'defaulted', key, id, over, read })
    return hasRoom
  }

  #delete({ space }: Extract<Command, { op: 'delete' }>, key: string): boolean {
    const { store, name } = this.#resolveStore(space, key)
    const over = readId(store.get(name))
    // Only shared maps define what deleting a missing key does, so skip such a deletion everywhere else.
    if (over === undefined && space !== 'maps') return true
    store.delete(name)
    this.#env.report({ is: 'deleted', space, key, over })
    return true
  }

  #resolveStore(space: string, key: string): { store: Pick<SharedMap, 'get' | 'set' | 'delete'>; name: string } {
    if (space === 'maps') return { store: this.#getMapForKey(key), name: key }
    return { store: this.#peer, name: space === 'beliefs' ? beliefPrefix + key : key }
  }

  #getMapForKey(key: string): SharedMap {
    return this.#maps[key.charCodeAt(0) & 1] as SharedMap
  }

  #say(order: Extract<Command, { op: 'say' }>): boolean {
    const { durationMS, buffer, newcomers } = order
    const id = ++this.#lastId
    const data = createValue(id, order)
    const hasRoom = newcomers
      ? this.#peer.say('event', data, durationMS, buffer)
      : this.#peer.say('event', data, { durationMS, buffer, newcomers })
    overwriteBuffers(data)
    this.#env.report({ is: 'said', id, bytes: maxEncodedBytes(order), durationMs: durationMS, newcomers })
    return hasRoom
  }

  #track(name: string): boolean {
    const id = ++this.#lastId
    const meta = createValue(id, { shape: 'record', size: 0 })
    this.#presenceEntries.push([this.#peer.presence('online').track(name, meta), id])
    overwriteBuffers(meta)
    this.#env.report({ is: 'tracked', id })
    return true
  }

  #untrack(): boolean {
    const [end, id] = this.#presenceEntries.shift() ?? []
    end?.()
    if (id !== undefined) this.#env.report({ is: 'untracked', id })
    return true
  }

  #add(amount: number): boolean {
    const hasRoom = this.#peer.counter('total').add(amount)
    this.#env.report({ is: 'added', amount })
    this.#writerIds?.recordIncrement(amount)
    return hasRoom
  }

  #readView(): PeerSnapshot {
    return readView(this.#peer, this.#maps, this.#setup.world.features, this.#retainedValues)
  }
}

type RepeatableCommand = Partial<
  Payload & { key: string; space: string; count: number; heedsDrain: boolean; pace: WriteRate }
> & {
  readonly op: string
}

function readId(value: unknown): number | undefined {
  return value === undefined ? undefined : getValueId(value)
}

/** Whether a push failed on purpose, or because of its timeout or a shutdown. The `pushRuns` rule covers the latter. */
function isFailedPush({ message, cause }: Error): boolean {
  if (/^a push of "echo" from \S+ was dropped before it ran/.test(message)) return true
  const isAborted = ['ERR_TIMEOUT', 'ERR_STOPPED'].includes(String(errorCodeOf(cause)))
  return message.startsWith('the handler of "echo" threw for a push') && (isAborted || message.endsWith('on purpose'))
}

/** Slow handlers can hold up a push for longer than a shutdown waits. The `pushRuns` rule covers that. */
function isLostPush({ message }: Error): boolean {
  return /^shutdown lost [^;,]*accepted push/.test(message)
}

function codeOf(error: unknown): string {
  return String((error as { code?: unknown }).code)
}
