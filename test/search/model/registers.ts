import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { isLiveEverywhere, hasExpiredEverywhere, type Expiring } from './lifetime.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/** If two writes are more than this far apart and the clocks are correct, the later one wins. */
const clockToleranceMs = 1_000
/** The longest time that the cluster needs to converge after a disconnected peer returns. */
const maxRejoinMs = 5_000

/** The tombstone lifetime for keys that peers adopt with `believe`. */
const believeTombstoneTtlMs = 86_400_000

/**
 * The size of a tombstone in bytes, excluding its key. Tombstones are only evicted early once they take up more than
 * `tombstoneBudgetFraction` of `maxSharedBytes`.
 */
const tombstoneBytes = 120
const tombstoneBudgetFraction = 1 / 40

/** A write of a value, or a deletion if `id` is undefined. */
interface Write extends Expiring {
  readonly id: number | undefined
  /** The sequence number of this write among all writes. */
  readonly order: number
  readonly key: string
  readonly writer: ProcessState
  /** The ID of the key's previous value, which the writer read just before this write. */
  readonly over: number | undefined
  /** For a `setDefault` write, the time on the writer's clock. */
  readonly defaultAt: number | undefined
  /** The processes whose handlers have reported this write. */
  readonly readers: Set<ProcessState>
}

/** The state of one last-write-wins key. Once the cluster has converged, only the winning write matters. */
interface Register {
  winner: Write | undefined
  /** The writes since the last `settle` step, in chronological order. */
  writes: Write[]
  /**
   * Whether the key's state is uncertain, because its check was skipped at an earlier `settle` step and writes might
   * have been lost or undone at that time.
   */
  isUncertain: boolean
  /**
   * Whether the key has ever been deleted or had a TTL. If not, the earliest `setDefault` write wins over later ones.
   */
  mayHaveTombstone: boolean
}

/** Checks last-write-wins keys: either the keys of shared maps, or the keys that all peers adopt with `believe`. */
export class RegisterModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  readonly #space: 'maps' | 'beliefs'
  readonly #registers = new Map<string, Register>()
  readonly #writesById = new Map<number, Write>()
  /** The copy of the map that each process would build from its `change` handler. */
  readonly #mapsFromHandlers = new Map<ProcessState, Map<string, number>>()
  readonly #lastViews = new Map<ProcessState, PeerSnapshot>()
  #writeCount = 0
  /** An upper estimate of the bytes that tombstones use, from all deletions and values with a TTL so far. */
  #tombstoneBytes = 0

  constructor(truth: RunGroundTruth, check: RuleChecker, space: 'maps' | 'beliefs') {
    this.#truth = truth
    this.#check = check
    this.#space = space
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (!this.#truth.world.features.includes(this.#space)) return
    if (fact.is === 'stopping') this.#lastViews.set(process, fact.view)
    if (fact.is === 'stopped') this.#checkStop(process, fact.view)
    if (fact.is === 'joined') this.#checkJoin(process, fact)
    if (fact.is === 'defaulted' && this.#space === 'maps') this.#checkDefault(process, fact)
    if (!('space' in fact) || fact.space !== this.#space) return
    if (fact.is === 'saw') return this.#checkHandlerReport(fact, process)
    const { key, at, over } = fact
    const [id, ttlMs] = fact.is === 'set' ? [fact.id, fact.ttlMs] : [undefined, Infinity]
    const order = this.#writeCount++
    const readers = new Set<ProcessState>()
    const defaultAt = fact.is === 'set' ? fact.defaultAt : undefined
    const write = { id, order, key, at, over, defaultAt, expiresAt: at + ttlMs, writer: process, readers }
    if (id !== undefined) this.#writesById.set(id, write)
    const register = getOrCreate(this.#registers, key, createRegister)
    register.writes.push(write)
    if (id !== undefined && ttlMs === Infinity) return
    this.#tombstoneBytes += tombstoneBytes + key.length
    register.mayHaveTombstone = true
  }

  #checkDefault(process: ProcessState, { key, id, over, read }: FactOf<'defaulted'>): void {
    const before = over === undefined ? undefined : this.#writesById.get(over)
    // In real time, the value can expire between the reads before and after `setDefault`, so skip the check.
    if (!this.#truth.hasExactTiming && before !== undefined && !isLiveEverywhere(this.#truth, before)) return
    const message = (): string =>
      `${this.#describeRead(process, key, read)} after the default ${id}, and read ${over} before`
    this.#check('defaultSets', read === (over ?? id), message)
  }

  #checkHandlerReport({ key, id, peer }: FactOf<'saw'>, reader: ProcessState): void {
    const copy = getOrCreate(this.#mapsFromHandlers, reader, () => new Map())
    if (id === undefined) return void copy.delete(key)
    copy.set(key, id)
    const write = this.#writesById.get(id)
    // A peer that adopts a value with `believe` republishes it as its own.
    const isTrue = write?.key === key && (this.#space === 'beliefs' || write.writer.name === peer)
    this.#check('intact', isTrue, () => `a handler of ${reader.label} reports ${key} as ${id} by ${peer}`)
    write?.readers.add(reader)
  }

  #checkJoin(process: ProcessState, fact: FactOf<'joined'>): void {
    const mustHold = this.#truth.holders.mustHaveData(process, fact)
    for (const [key, { winner, writes }] of this.#registers) {
      if (writes.length > 0 || winner?.id === undefined || !isLiveEverywhere(this.#truth, winner)) continue
      const id = fact.view[this.#space].get(key)
      if (!mustHold) this.#check.excuse('joinedShared')
      else
        this.#check(
          'joinedShared',
          id === winner.id,
          () => `${this.#describeRead(process, key, id)} instead of ${winner.id}`,
        )
    }
  }

  #checkStop(process: ProcessState, view: PeerSnapshot): void {
    for (const [key, before] of this.#lastViews.get(process)?.[this.#space] ?? []) {
      const { winner, writes = [] } = this.#registers.get(key) ?? {}
      if (writes.length > 0 || winner?.id !== before || !isLiveEverywhere(this.#truth, winner)) continue
      const id = view[this.#space].get(key)
      this.#check(
        'afterStop',
        id === before,
        () => `${this.#describeRead(process, key, id)}, and read ${before} before`,
      )
    }
    this.#lastViews.delete(process)
  }

  onSettled(allViews: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    if (!this.#truth.world.features.includes(this.#space)) return
    const views = [...allViews]
    const [first] = views
    if (first === undefined) return
    for (const [process, view] of views) this.#checkView(process, view)
    for (const [key, register] of this.#registers) {
      const ids = views.map(([, view]) => view[this.#space].get(key))
      const [id] = ids
      // A value expires at a different time on each peer, so don't check the key until it has expired on all of them.
      if (this.#isExpiring(register)) {
        register.isUncertain ||= this.#mayHaveLostData || this.#mayHaveLostTombstones()
        continue
      }
      views.forEach(([process], i) => {
        this.#check(
          'sharedAgrees',
          ids[i] === id,
          () => `${this.#describeRead(process, key, ids[i])}, ${first[0].label} as ${id}`,
        )
      })
      this.#checkWinner(register, id, () => this.#describeRead(first[0], key, id))
    }
  }

  #checkView(process: ProcessState, view: PeerSnapshot): void {
    const ids = view[this.#space]
    for (const [key, id] of ids) {
      this.#check(
        'intact',
        this.#writesById.get(id)?.key === key,
        () => `${this.#describeRead(process, key, id)}, never written`,
      )
    }
    if (this.#space !== 'maps' || [...this.#registers.values()].some((each) => this.#isExpiring(each))) return
    this.#check(
      'handlers',
      view.mapSize === ids.size,
      () => `${process.label} has ${ids.size} keys, size is ${view.mapSize}`,
    )
    if (!process.listens) return
    const copy = getOrCreate(this.#mapsFromHandlers, process, () => new Map())
    for (const key of new Set([...ids.keys(), ...copy.keys()])) {
      this.#check(
        'handlers',
        ids.get(key) === copy.get(key),
        () => `${this.#describeRead(process, key, ids.get(key))}, but change reported ${copy.get(key)}`,
      )
    }
  }

  /**
   * Checks that the value on which all peers converged comes from a write that was allowed to win, and records that
   * write as the winner.
   */
  #checkWinner(register: Register, id: number | undefined, reads: () => string): void {
    const truth = this.#truth
    const { winner, writes } = register
    const all = winner === undefined ? writes : [winner, ...writes]
    const isKept = (write: Write): boolean => (write === winner ? !this.#mayHaveLostData : this.#mustSurvive(write))
    const kept = register.isUncertain ? [] : all.filter(isKept)
    const beaterOf = (write: Write): Write | undefined => kept.findLast((other) => this.#beats(other, write, register))
    const isAbsent = (write: Write): boolean => this.#isAbsent(write)
    const last = kept.at(-1)
    if (last === undefined) this.#check.excuse('sharedSurvives')
    else if (!all.some(isAbsent))
      this.#check('sharedSurvives', id !== undefined, () => `${reads()} instead of ${last.id}`)
    let won: Write | undefined
    if (id === undefined) {
      won = all.findLast((write) => isAbsent(write) && beaterOf(write) === undefined)
      if (last !== undefined && all.some(isAbsent)) {
        this.#check('lastWrite', won !== undefined, () => `${reads()} instead of ${last.id}`)
      }
    } else {
      won = this.#writesById.get(id)
      if (won === undefined) return
      const mayReturn = register.isUncertain || (all.some(isAbsent) && this.#mayHaveLostTombstones())
      if (mayReturn) this.#check.excuse('sharedReturns')
      const isCandidate = all.includes(won)
      this.#check(
        'sharedReturns',
        !hasExpiredEverywhere(truth, won) && (isCandidate || mayReturn),
        () => `${reads()} again`,
      )
      const rule = isDefault(won) ? 'defaultLoses' : 'lastWrite'
      const beater = isCandidate ? beaterOf(won) : undefined
      this.#check(rule, beater === undefined || mayReturn, () => `${reads()} instead of ${beater?.id}`)
    }
    register.winner = won
    register.writes = []
    register.isUncertain = false
  }

  get #mayHaveLostData(): boolean {
    return this.#space === 'maps' ? this.#truth.holders.mayHaveLostSharedData : this.#truth.hadNoSyncedProcess
  }

  /**
   * Whether a peer was away for longer than tombstones last, or a tombstone might have been evicted early. The
   * documentation allows a deleted key to reappear in both cases.
   */
  #mayHaveLostTombstones(): boolean {
    const truth = this.#truth
    const limit = Math.min(...truth.world.profiles.map(({ maxSharedBytes = Infinity }) => maxSharedBytes))
    if (this.#space === 'maps' && this.#tombstoneBytes > tombstoneBudgetFraction * limit) return true
    return (
      truth.maxDisconnectedMs + maxRejoinMs > (this.#space === 'maps' ? truth.world.deletionMS : believeTombstoneTtlMs)
    )
  }

  /** Whether a write is guaranteed not to be lost, although a later write can replace it. */
  #mustSurvive({ writer, readers, at }: Write): boolean {
    if (writer.isRunning || writer.hasHandedOff) return true
    if (this.#space === 'maps' && this.#truth.holders.mustRetainEntriesOf(writer)) return true
    return [...readers].some(
      (reader) => reader.isRunning && reader.startedAt <= at && this.#truth.startedBeforeRound(reader),
    )
  }

  #isAbsent(write: Write): boolean {
    return write.id === undefined || !isLiveEverywhere(this.#truth, write)
  }

  #beats(write: Write, other: Write, register: Register): boolean {
    if (write === other) return false
    if (isDefault(other)) return this.#beatsDefault(write, other, register)
    return !isDefault(write) && this.#isLater(write, other, register.winner)
  }

  /**
   * Whether `write` wins over `other`, which is a `setDefault` write. A default value normally loses to all regular
   * writes. If it was set after a deletion, however, it ranks just above that deletion.
   */
  #beatsDefault(write: Write, other: Write, { winner, writes, mayHaveTombstone }: Register): boolean {
    const truth = this.#truth
    if (write.defaultAt !== undefined) {
      return (
        !mayHaveTombstone &&
        write.defaultAt + (truth.hasExactTiming ? 0 : clockToleranceMs) < (other.defaultAt as number)
      )
    }
    if (write !== winner && (write.over === other.id || (write.writer === other.writer && write.order > other.order))) {
      return true
    }
    const ends = [...(winner === undefined ? [] : [winner]), ...writes].filter(
      (end) => end.order < other.order && this.#isAbsent(end),
    )
    return ends.every((end) => end !== write && this.#isLater(write, end, winner))
  }

  #isLater(write: Write, other: Write, winner: Write | undefined): boolean {
    if (write === winner) return false
    if (write.writer === other.writer) return write.order > other.order
    if (write.over !== undefined && write.over === other.id) return true
    return !this.#truth.hasClockSkew && write.at > other.at + clockToleranceMs
  }

  #isExpiring({ winner, writes }: Register): boolean {
    const isExpiring = (write: Write): boolean =>
      !isLiveEverywhere(this.#truth, write) && !hasExpiredEverywhere(this.#truth, write)
    return (winner !== undefined && isExpiring(winner)) || writes.some(isExpiring)
  }

  #describeRead(process: ProcessState, key: string, id: number | undefined): string {
    return `${process.label} reads ${key} in ${this.#space} as ${id}`
  }
}

function createRegister(): Register {
  return { winner: undefined, writes: [], isUncertain: false, mayHaveTombstone: false }
}

function isDefault({ defaultAt }: Write): boolean {
  return defaultAt !== undefined
}
