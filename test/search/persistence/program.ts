import type { Random } from '../../../lib/common/pure/random.js'
import { errorCodeOf, errorReason } from '../../../lib/common/thrown.js'
import type { Table } from '../../../lib/gossip/tables/table.js'
import type { SharedMap } from '../../../lib/maps/map.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import type { PeerComponents } from '../../../lib/peer-components.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Telepathine } from '../../../lib/telepathine.js'
import type { VirtualClock } from '../../../simulation/world/clock.js'
import type { Machine } from '../../../simulation/world/machine.js'
import type { Network } from '../../../simulation/world/network.js'
import { VirtualTransport } from '../../../simulation/world/transport.js'
import type { FindingCollector } from '../findings.js'
import type { WriterIdLedger } from '../id-ledger.js'
import { WriterIdWatcher, type WriterIdEvent } from '../writer-ids.js'
import type { DiskHost } from './host.js'
import { MinimumState, type PersistenceModel, type PersistenceView } from './model.js'
import { dayMs, deletionMsByMap, type Command, type MapCommand, type MapName } from './plan.js'
import type { Rule } from './rules.js'

/** Time limit for a running peer to merge a file that a dead process left on the same disk. */
const orphanFileMergeTimeoutMs = 300_000
/**
 * A `flushShared()` call can still fail this long after disk space was freed, because it can join a save that was
 * already failing.
 */
const failedSaveOverlapMs = 100
/** How long `joined()` waits without data. */
const joinTimeoutMs = 90_000

export interface PersistenceSetup {
  readonly label: string
  readonly machine: Machine
  readonly network: Network
  readonly seeds: readonly string[]
  readonly host: DiskHost
  readonly persists: boolean
  readonly counterHandoff: boolean
  readonly ids: WriterIdLedger
  readonly random: Random
  readonly model: PersistenceModel
  readonly findings: FindingCollector<Rule>
  readonly log: (text: string) => void
}

/** The test program for one process, which has a single `Telepathine` instance. */
export class PersistenceProgram {
  /** The names of the calls, such as `stop()`, whose promises haven't settled. */
  readonly pending: string[] = []
  readonly #setup: PersistenceSetup
  readonly #clock: VirtualClock
  readonly #peer: Telepathine
  readonly #writerIds: WriterIdWatcher
  readonly #maps: Record<MapName, SharedMap<string>>
  /**
   * The data that the peer must have: its own writes, and whatever was confirmed as saved on its disk before it
   * started.
   */
  #minimumState = new MinimumState()
  readonly #savedState = new MinimumState()
  #state: 'new' | 'starting' | 'ready' | 'stopped' | 'dead' = 'new'
  #readyAt = Infinity
  /** The saved data that the peer must have once it is complete, if its files were too old to load at startup. */
  #heldState: MinimumState | undefined
  #stopCount = 0
  /** The sequence number (`#stopCount`) of the latest `stop()` call that saved all of the peer's data. */
  #lastSavedStop = 0
  #writeCount = 0

  constructor(setup: PersistenceSetup) {
    const { machine, network, seeds, persists, counterHandoff, random, log, label } = setup
    this.#setup = setup
    this.#clock = machine.boot()
    this.#peer = new Telepathine(machine.port, seeds, {
      address: machine.host,
      clock: this.#clock,
      random,
      transport: new VirtualTransport(machine, network),
      persistShared: persists && './data',
      counterHandoff,
    })
    this.#writerIds = new WriterIdWatcher(this.#peer, (event) => this.#onWriterIdEvent(event))
    this.#peer.on('error', (error) => {
      const isDamage = setup.host.hasLostPower && error.message.includes('is damaged or incomplete')
      this.#checkError('the peer', error, isDamage || errorCodeOf(error) === 'ENOSPC')
    })
    const open = (name: MapName) => this.#peer.map<string>(name, { deletionMS: deletionMsByMap[name] })
    this.#maps = { plain: open('plain'), brief: open('brief') }
    log(`${label} is the process of peer ${machine.index}`)
  }

  get isReady(): boolean {
    return this.#state === 'ready'
  }

  /** Whether the peer has finished stopping, and has saved everything. */
  get isCleanlyStopped(): boolean {
    return this.#state === 'stopped' && this.#lastSavedStop === this.#stopCount
  }

  execute(command: Command): void {
    if (command.op === 'start') return this.#start()
    if (command.op === 'flush') return this.#flush()
    if (this.#state === 'stopped') return
    try {
      if ('map' in command) this.#write(command)
      else if (command.op === 'add') this.#incrementCounters()
      else this.#stop()
    } catch (error) {
      // `start()` waits for the previous `stop()` to finish, so writes can be rejected until then.
      this.#checkError(command.op, error, errorCodeOf(error) === 'ERR_STOPPED' && this.pending.includes('stop()'))
    }
  }

  onKilled(): void {
    this.#state = 'dead'
    this.#setup.host.deadProcessData.push({ diedAt: this.#clock.now(), confirmed: this.#savedState })
  }

  /** Checks the peer's current state. `expected` is the data that it must have received from other peers. */
  inspect(expected = new MinimumState()): void {
    const { host, model, label, persists } = this.#setup
    const now = this.#clock.now()
    if (this.#heldState !== undefined && this.#peer.isComplete) {
      this.#minimumState.merge(this.#heldState)
      this.#heldState = undefined
    }
    const mergesFiles = persists && this.#heldState === undefined
    for (const { diedAt, confirmed } of mergesFiles && !host.wasFullSince(now - orphanFileMergeTimeoutMs)
      ? host.deadProcessData
      : []) {
      if (Math.max(diedAt, this.#readyAt) + orphanFileMergeTimeoutMs <= now) this.#minimumState.merge(confirmed)
    }
    model.checkView(label, this.#readView(), this.#minimumState.merge(expected), now)
  }

  /** Returns all the data that the peer currently has, including what it received from other peers. */
  currentState(): MinimumState {
    const { model } = this.#setup
    const floor = new MinimumState().merge(this.#minimumState)
    for (const [name, count] of this.#readView().counts) floor.counts.set(name, count)
    for (const map of Object.keys(this.#maps)) {
      const table = this.#getTable(map)
      if (table === undefined) continue
      for (const row of table.rows()) {
        const write = model.writesOf(`${map}/${table.keyAt(row)}`).find(({ stamp }) => stamp === table.timestampAt(row))
        if (write !== undefined) floor.add(write)
      }
    }
    return floor
  }

  #readView(): PersistenceView {
    const values = new Map<string, string>()
    for (const map of Object.values(this.#maps)) for (const [key, value] of map) values.set(`${map.name}/${key}`, value)
    const names = [...this.#setup.model.incrementTotals.keys()]
    return { values, counts: new Map(names.map((name) => [name, this.#peer.counter(name).value])) }
  }

  /** Returns a map's internal table, because the public API doesn't expose timestamps or tombstones. */
  #getTable(map: string): Table | undefined {
    return this.#components.gossip.tables.known('M', map)
  }

  get #components(): PeerComponents {
    return (getPeerPort(this.#peer).getInstance(SharedRegistry) as SharedRegistry).tables.peer as PeerComponents
  }

  #write(command: MapCommand): void {
    const { model, label, persists } = this.#setup
    const [map, key, at] = [this.#maps[command.map], `${command.map}/${command.key}`, this.#clock.now()]
    const replaced = model.findWrite(key, map.get(command.key))
    const isDeletion = command.op === 'delete'
    const value = isDeletion ? undefined : `${label}#${++this.#writeCount}`.padEnd(command.bytes)
    const ttlMs = isDeletion ? 0 : (command.ttlMs ?? Infinity)
    if (value === undefined) map.delete(command.key)
    else if (command.op === 'set') map.set(command.key, value, this.#clock.wall() + ttlMs)
    else map.setDefault(command.key, value)
    if (command.op === 'default' && replaced !== undefined) return
    const table = this.#getTable(command.map) as Table
    const write = {
      key,
      value,
      stamp: table.timestampAt(table.find(command.key)),
      at,
      endsAt: at + ttlMs,
      tombstoneMs: deletionMsByMap[command.map] ?? (isDeletion && persists ? 30 * dayMs : dayMs),
      agesInDowntime: !isDeletion && replaced?.endsAt !== Infinity,
      mayPrecedeLoad: model.mayHaveOldFiles && !this.#peer.isComplete,
    }
    model.record(write)
    this.#minimumState.add(write)
  }

  /**
   * Increments two counters: one that all processes share, and one that only this process uses. The second is needed
   * because, in the shared counter, a lost increment and a duplicated one could cancel each other out.
   */
  #incrementCounters(): void {
    const { model, label } = this.#setup
    for (const name of ['total', `count of ${label}`]) {
      this.#peer.counter(name).add()
      model.incrementTotals.set(name, (model.incrementTotals.get(name) ?? 0) + 1)
      this.#minimumState.counts.set(name, (this.#minimumState.counts.get(name) ?? 0) + 1)
    }
    this.#writerIds.recordIncrement(1)
  }

  #onWriterIdEvent(event: WriterIdEvent): void {
    const { ids, findings, log, label } = this.#setup
    if (this.#state === 'dead') return
    log(`${label}: ${JSON.stringify(event)}`)
    findings.tally.addWriterIdEvent(event)
    ids.record(event, label)
  }

  #start(): void {
    if (this.#state !== 'new' && this.#state !== 'stopped') return
    const { host, model, persists } = this.#setup
    const saved = persists ? new MinimumState().merge(host.confirmed) : undefined
    const [stops, startedAt] = [this.#stopCount, this.#clock.now()]
    this.#state = 'starting'
    this.#trackCall('ready()', this.#peer.start().ready(), () => {
      if (this.#stopCount !== stops) return
      this.#state = 'ready'
      this.#readyAt = this.#clock.now()
      const isHeld = model.mayHaveOldFiles && this.#components.persistence?.state === 'held'
      // The tombstones of this object's earlier runs have expired in memory, and return only with the held file.
      if (isHeld) {
        this.#heldState = new MinimumState().merge(this.#minimumState).merge(saved as MinimumState)
        this.#minimumState = this.#minimumState.withoutTombstonesBefore(startedAt)
      } else this.#heldState = undefined
      this.inspect(isHeld ? undefined : saved)
      this.#awaitJoin(stops, startedAt)
    })
  }

  /** Calls `joined()` until it resolves. By then, the peer must have the data of any file that it held back. */
  #awaitJoin(stops: number, startedAt: number): void {
    const { findings, label } = this.#setup
    const isCurrent = (): boolean => this.isReady && this.#stopCount === stops
    this.#peer.joined().then(
      () => {
        if (!isCurrent()) return
        findings.check('joinedComplete', this.#peer.isComplete, this.#clock.now(), () => `${label} is incomplete`)
        this.inspect()
      },
      (error: unknown) => {
        if (!isCurrent()) return
        const isTimeout = errorCodeOf(error) === 'ERR_TIMEOUT' && this.#clock.now() >= startedAt + joinTimeoutMs
        this.#checkError('joined()', error, isTimeout)
        if (isTimeout) this.#awaitJoin(stops, startedAt)
      },
    )
  }

  #flush(): void {
    if (!this.#setup.persists || this.#state === 'new') return
    const floor = this.isReady ? this.currentState() : new MinimumState().merge(this.#minimumState)
    this.#trackCall('flushShared()', this.#peer.flushShared(), () => this.#recordSaved(floor))
  }

  #stop(): void {
    const { host, persists, findings, label } = this.#setup
    const floor = persists && this.isReady ? this.currentState() : undefined
    const at = this.#clock.now()
    const stops = ++this.#stopCount
    this.#state = 'stopped'
    this.#trackCall('stop()', this.#peer.stop(), () => {
      if (floor !== undefined && !host.wasFullSince(at)) {
        this.#recordSaved(floor)
        this.#lastSavedStop = stops
      }
      if (this.#state !== 'stopped' || this.#stopCount !== stops) return
      const timers = this.#clock.pending
      findings.check('finishes', timers === 0, this.#clock.now(), () => `${label} has ${timers} timers after stop()`)
    })
  }

  #recordSaved(floor: MinimumState): void {
    this.#savedState.merge(floor)
    this.#setup.host.confirmed.merge(floor)
  }

  #trackCall(call: string, promise: Promise<unknown>, resolved: () => void): void {
    const { host, log, label } = this.#setup
    const [at, stops, wasStopped] = [this.#clock.now(), this.#stopCount, this.#state === 'stopped']
    const settled = (): boolean => {
      this.pending.splice(this.pending.indexOf(call), 1)
      // The simulator resolves a pending `stop()` call when it kills the process, so ignore results after that.
      return this.#state !== 'dead'
    }
    // A partition can keep a peer that has no disk from handing off its writes.
    const isLoss = (code: unknown): boolean => code === 'ERR_PEER_LOST' && call === 'stop()' && !this.#setup.persists
    const isExpected = (code: unknown): boolean =>
      code === 'ENOSPC'
        ? call !== 'ready()' && (wasStopped || host.wasFullSince(at - failedSaveOverlapMs))
        : code === 'ERR_STOPPED' && call !== 'stop()' && (wasStopped || this.#stopCount > stops)
    this.pending.push(call)
    promise.then(
      () => {
        if (!settled()) return
        log(`${label}: ${call} resolves`)
        resolved()
      },
      (error: unknown) => {
        const code = errorCodeOf(error)
        if (settled()) this.#checkError(call, error, isExpected(code) || isLoss(code))
      },
    )
  }

  #checkError(what: string, error: unknown, isExpected: boolean): void {
    const { findings, log, label } = this.#setup
    // Ignore errors from a killed process. Its promises still settle, so its startup can continue and then fail to bind
    // the port.
    if (this.#state === 'dead') return
    const message = `${label}: ${what} fails: ${errorReason(error)}`
    log(message)
    findings.tally.addAll('faults', { [String(errorCodeOf(error))]: 1 })
    findings.check('errors', isExpected, this.#clock.now(), () => message)
  }
}
