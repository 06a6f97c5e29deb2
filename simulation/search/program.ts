import type { TelepathineOptions } from '../../lib/peer/options.js'
import type { SharedMap } from '../../lib/maps/map.js'
import type { Telepathine } from '../../lib/telepathine.js'
import type { Release } from '../release.js'
import { CallProgram } from './calls/program.js'
import type { Abilities, Happening, View } from './facts.js'
import { paces, stopMs, type Command, type Feature, type Handler, type Limits, type Pace, type World } from './plan.js'
import { hasWarnedOfWrites } from './prepare.js'
import { bytesOf, idOf, idsPerProcess, isNested, makeValue, spoil, type Payload } from './values.js'
import { believed, readView, sumOf } from './view.js'
import { WriterIdWatcher } from './writer-ids.js'

/** What a process is started with. */
export interface Setup extends Abilities {
  /** Number of the process in its run, from 1. */
  readonly number: number
  readonly world: World
  readonly limits: Limits
  readonly listens: boolean
  readonly counterHandoff: boolean
  readonly seeds: readonly string[]
}

/** What differs between a simulated and a real process. */
export interface Surroundings {
  readonly release: Pick<Release, 'Telepathine' | 'Dispatcher'>
  readonly port: number
  readonly options: TelepathineOptions
  wall(): number
  after(ms: number, run: () => void): void
  /** Keeps the process from running anything else, as a long computation does. */
  block(ms: number): void
  report(happening: Happening): void
}

/** A command of the plan, or one that the operator needs for its own steps. */
export type Order =
  | Command
  | { readonly op: 'start' | 'drain' | 'disarm' | 'view' | 'inspect' | 'poll' | 'sum' }
  | { readonly op: 'addPeer'; readonly address: string }
  | { readonly op: 'probe'; readonly targets: readonly string[]; readonly timeout: number }

const keptMax = 2_000

/** What a handler throws on purpose. */
class Planned extends Error {}

/** A user's program. It acts only through the public API, carries out orders, and reports all that it does and sees. */
export class Program {
  readonly #setup: Setup
  readonly #around: Surroundings
  readonly #peer: Telepathine
  readonly #maps: readonly SharedMap[] = []
  readonly #calls: CallProgram | undefined
  readonly #writerIds: WriterIdWatcher | undefined
  #lastId: number
  /** Rises with each stop, which ends the loops that wait for `drain`. */
  #stops = 0
  /** Rises with each order `disarm`, which ends the paced writes. */
  #disarms = 0
  #isRunning = false
  readonly #reactions = new Map<Handler, Command>()
  readonly #kept: (readonly [value: unknown, id: number])[] = []
  readonly #tracked: (readonly [end: () => void, id: number])[] = []

  constructor(setup: Setup, around: Surroundings) {
    this.#setup = setup
    this.#around = around
    this.#lastId = setup.number * idsPerProcess
    const { world, seeds } = setup
    const { maxSharedBytes: _, ...released } = setup.limits
    const limits = setup.isEarlyRelease ? released : setup.limits
    const handoff = setup.counterHandoff && !setup.isReleased && { counterHandoff: true }
    const options = { ...paces[world.pace].options, udp: world.udp, ...limits, ...handoff, ...around.options }
    const peer = (this.#peer = new around.release.Telepathine(around.port, seeds, options))
    if (this.#has('maps')) this.#maps = ['even', 'odd'].map((name) => peer.map(name, { deletionMS: world.deletionMS }))
    if (this.#has('counters') && !setup.isReleased) this.#writerIds = new WriterIdWatcher(peer, around.report)
    this.#followPeers()
    this.#followData()
    if (this.#has('calls')) this.#calls = this.#serve()
  }

  obey(order: Order): void {
    const peer = this.#peer
    const { report } = this.#around
    if (order.op === 'start') return this.#start()
    if (!this.#isRunning) return
    switch (order.op) {
      case 'set':
        return this.#has(order.space) ? this.#repeat(order, (key) => this.#set(order, key)) : undefined
      case 'default':
        return this.#maps[0]?.setDefault === undefined
          ? undefined
          : this.#repeat(order, (key) => this.#default(order, key))
      case 'delete':
        return this.#has(order.space) ? this.#repeat(order, (key) => this.#delete(order, key)) : undefined
      case 'say':
        return this.#has('events') ? this.#repeat(order, () => this.#say(order)) : undefined
      case 'call':
        return this.#calls?.call(order)
      case 'track':
        return this.#has('presence') ? this.#repeat(order, () => this.#track(order.name)) : undefined
      case 'untrack':
        return this.#repeat(order, () => this.#untrack())
      case 'add':
        return this.#has('counters') ? this.#repeat(order, () => this.#add(order.amount)) : undefined
      case 'probe':
        return this.#calls?.probe(order.targets, order.timeout)
      case 'react':
        return void this.#reactions.set(order.on, order.command)
      case 'disarm':
        this.#disarms++
        this.#reactions.clear()
        this.#calls?.disarm()
        return report({ is: 'summed', sum: 0 })
      case 'throw':
        report({ is: 'threw' })
        throw new Planned('thrown on purpose')
      case 'stop':
      case 'drain':
        return void this.#stop(order.op === 'drain')
      case 'addPeer':
        return void peer.addPeer(order.address)
      case 'view':
        this.#calls?.rest()
        return report({ is: 'viewed', view: this.#view() })
      case 'inspect':
        return report({ is: 'inspected', view: this.#view() })
      case 'poll':
        return report({ is: 'polled', view: this.#view() })
      case 'sum':
        return report({ is: 'summed', sum: sumOf(this.#view()) + (this.#calls?.sum() ?? 0) })
    }
  }

  #has(feature: Feature): boolean {
    return this.#setup.features.includes(feature)
  }

  #start(): void {
    this.#isRunning = true
    const peer = this.#peer.start()
    const joined = this.#setup.isFirstRelease ? peer.ready() : peer.joined()
    const { report } = this.#around
    joined.then(
      () =>
        this.#isRunning &&
        report({
          is: 'joined',
          view: this.#view(),
          isComplete: peer.isComplete,
          isFounder: (peer as { isFounder?: boolean }).isFounder,
        }),
      (error: unknown) => {
        if (codeOf(error) !== 'ERR_STOPPED')
          report({ is: 'broke', how: 'crash', message: `joined(): ${String(error)}` })
      },
    )
  }

  async #stop(drains: boolean): Promise<void> {
    this.#isRunning = false
    this.#stops++
    this.#reactions.clear()
    this.#around.report({ is: 'stopping', view: this.#view() })
    if (drains) await this.#calls?.stop()
    await this.#peer.stop({ timeoutMS: stopMs * paces[this.#setup.world.pace].slowness }).catch((error: unknown) => {
      if (codeOf(error) !== 'ERR_TIMEOUT') throw error
      this.#around.report({ is: 'unconfirmed', message: String(error) })
    })
    if (await hasWarnedOfWrites(this.#peer.name)) this.#around.report({ is: 'unshared' })
    this.#around.report({ is: 'stopped', view: this.#view() })
  }

  // ---- handlers

  #followPeers(): void {
    const peer = this.#peer
    const { report } = this.#around
    peer.on('start', () => report({ is: 'listening' }))
    peer.on('peer:new', ({ name }) => report({ is: 'peer:new', peer: name }))
    peer.on('peer:start', (name) => this.#handle('peer:start', { is: 'peer:start', peer: name }))
    peer.on('peer:stop', (name, reason) => this.#handle('peer:stop', { is: 'peer:stop', peer: name, reason }))
    peer.on('peer:forgotten', (name) => report({ is: 'peer:forgotten', peer: name }))
    peer.on('peer:rejected', ({ reason }) => report({ is: 'peer:rejected', reason }))
    peer.on('drain', () => report({ is: 'drained' }))
    peer.on('error', (error) => report({ is: 'error', message: String(error), isOwn: error instanceof Planned }))
  }

  #followData(): void {
    const peer = this.#peer
    const { report } = this.#around
    peer.hear('event', (data, from) => this.#handle('hear', { is: 'heard', peer: from, id: this.#keep(data) }))
    peer.on('events:missed', (from, count) => report({ is: 'missed', peer: from, count }))
    if (this.#has('beliefs')) {
      peer.believe(`${believed}*`, (from, value, key) => {
        report({ is: 'saw', space: 'beliefs', peer: from, key: key.slice(believed.length), id: this.#keep(value) })
      })
    }
    if (this.#has('presence')) {
      const online = peer.presence('online')
      online.on('join', (_, entry) => {
        this.#handle('join', { is: 'entered', peer: entry.peer, id: this.#keep(entry.meta) })
      })
      online.on('leave', (_, entry) => report({ is: 'left', peer: entry.peer, id: idOf(entry.meta) }))
    }
    if (!this.#setup.listens) return
    peer.know('*', (from, value, key) => {
      this.#handle('know', { is: 'saw', space: 'keys', peer: from, key, id: this.#keep(value) })
    })
    const gone = (from: string, key: string): void => {
      if (!key.startsWith(believed)) report({ is: 'saw', space: 'keys', peer: from, key, id: undefined })
    }
    peer.on('delete', gone).on('key:expired', gone)
    for (const map of this.#maps) {
      map.on('change', (key, value, by) => {
        const id = value === undefined ? undefined : this.#keep(value)
        this.#handle('change', { is: 'saw', space: 'maps', peer: by, key, id })
      })
    }
  }

  #serve(): CallProgram {
    return new CallProgram(this.#peer, this.#setup.world.calls, {
      ...this.#around,
      nextId: () => ++this.#lastId,
      keep: (value) => this.#keep(value),
      handle: (happening) => this.#handle('serve', happening),
    })
  }

  #handle(handler: Handler, happening: Happening): void {
    this.#around.report(happening)
    const command = this.#reactions.get(handler)
    if (command === undefined) return
    this.#reactions.delete(handler)
    // the error of a service goes to its caller, not to `error`
    if (handler === 'serve' && command.op === 'throw') throw new Planned('failed on purpose')
    this.obey(command)
  }

  /** Holds on to a value, to see later whether the peer has changed it. Returns its number. */
  #keep(value: unknown): number {
    const id = idOf(value)
    if (typeof value === 'object' && this.#kept.length < keptMax) this.#kept.push([value, id])
    return id
  }

  // ---- commands

  /** Repeats a write until it is refused. `write` returns false as `set` does. */
  #repeat(order: Repeated, write: (key: string) => boolean, first = 0): void {
    const { op, key = '', count = 1, heedsDrain = false, shape = 'number', size = 0, pace } = order
    const { report } = this.#around
    const [stops, disarms] = [this.#stops, this.#disarms]
    const resumeAt = (next: number) => (): void => {
      const hasEnded = stops !== this.#stops || (pace !== undefined && disarms !== this.#disarms)
      if (!hasEnded) this.#repeat(order, write, next)
    }
    let isHeld = false
    for (let i = first; i < count && stops === this.#stops; i++) {
      const numbered = count === 1 ? key : `${key}${(i * (pace?.stride ?? 1)) % (pace?.keys ?? count)}`
      let hasRoom: boolean
      try {
        hasRoom = write(numbered)
      } catch (error) {
        const sizes = { keyBytes: Buffer.byteLength(numbered), bytes: bytesOf({ shape, size }) }
        const facts = { op, code: codeOf(error), message: String(error), isNested: isNested({ shape, size }) }
        return report({ is: 'refused', isShared: op === 'add' || order.space === 'maps', ...facts, ...sizes })
      }
      if (!hasRoom && !isHeld) report({ is: 'held' })
      isHeld ||= !hasRoom
      if (!hasRoom && heedsDrain) return void this.#peer.once('drain', resumeAt(i + 1))
      if (pace !== undefined) return this.#around.after(pace.everyMs, resumeAt(i + 1))
    }
  }

  #set(order: Extract<Command, { op: 'set' }>, key: string): boolean {
    const { space, ttlMs = Infinity } = order
    const id = ++this.#lastId
    const value = makeValue(id, order)
    const { store, name } = this.#place(space, key)
    const over = space === 'keys' ? undefined : readId(store.get(name))
    const hasRoom = store.set(name, value, ttlMs === Infinity ? undefined : this.#around.wall() + ttlMs)
    spoil(value)
    this.#around.report({ is: 'set', space, key, id, bytes: bytesOf(order), ttlMs, over })
    return hasRoom
  }

  #default(order: Extract<Command, { op: 'default' }>, key: string): boolean {
    const { report } = this.#around
    const id = ++this.#lastId
    const value = makeValue(id, order)
    const map = this.#mapOf(key)
    const [over, defaultAt] = [readId(map.get(key)), this.#around.wall()]
    const hasRoom = map.setDefault(key, value)
    spoil(value)
    const read = readId(map.get(key))
    if (read === id)
      report({ is: 'set', space: 'maps', key, id, bytes: bytesOf(order), ttlMs: Infinity, over, defaultAt })
    report({ is: 'defaulted', key, id, over, read })
    return hasRoom
  }

  #delete({ space, ifPresent }: Extract<Command, { op: 'delete' }>, key: string): boolean {
    const { store, name } = this.#place(space, key)
    const over = readId(store.get(name))
    // only a map promises something for the deletion of a key that has not arrived
    if (over === undefined && (ifPresent === true || space !== 'maps')) return true
    store.delete(name)
    this.#around.report({ is: 'deleted', space, key, over })
    return true
  }

  #place(space: string, key: string): { store: Pick<SharedMap, 'get' | 'set' | 'delete'>; name: string } {
    if (space === 'maps') return { store: this.#mapOf(key), name: key }
    return { store: this.#peer, name: space === 'beliefs' ? believed + key : key }
  }

  #mapOf(key: string): SharedMap {
    return this.#maps[key.charCodeAt(0) & 1] as SharedMap
  }

  #say(order: Extract<Command, { op: 'say' }>): boolean {
    const { durationMS, buffer } = order
    const newcomers = order.newcomers || this.#setup.isFirstRelease
    const id = ++this.#lastId
    const data = makeValue(id, order)
    const hasRoom = newcomers
      ? this.#peer.say('event', data, durationMS, buffer)
      : this.#peer.say('event', data, { durationMS, buffer, newcomers })
    spoil(data)
    this.#around.report({ is: 'said', id, bytes: bytesOf(order), durationMs: durationMS, newcomers })
    return hasRoom
  }

  #track(name: string): boolean {
    const id = ++this.#lastId
    const meta = makeValue(id, { shape: 'record', size: 0 })
    this.#tracked.push([this.#peer.presence('online').track(name, meta), id])
    spoil(meta)
    this.#around.report({ is: 'tracked', id })
    return true
  }

  #untrack(): boolean {
    const [end, id] = this.#tracked.shift() ?? []
    end?.()
    if (id !== undefined) this.#around.report({ is: 'untracked', id })
    return true
  }

  #add(amount: number): boolean {
    const hasRoom = this.#peer.counter('total').add(amount)
    this.#around.report({ is: 'added', amount })
    this.#writerIds?.added(amount)
    return hasRoom
  }

  #view(): View {
    return readView(this.#peer, this.#maps, this.#setup.features, this.#kept)
  }
}

type Repeated = Partial<Payload & { key: string; space: string; count: number; heedsDrain: boolean; pace: Pace }> & {
  readonly op: string
}

function readId(value: unknown): number | undefined {
  return value === undefined ? undefined : idOf(value)
}

function codeOf(error: unknown): string {
  return String((error as { code?: unknown }).code)
}
