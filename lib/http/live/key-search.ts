import type { Steps } from '../../common/pure/slices.js'
import type { PeerPort } from '../../peer/port.js'
import type { DecodedEntry } from '../../peer/state.js'
import { TopN } from './top-n.js'
import { compareOwners, scanCost, KeyOwners } from './key-owners.js'
import { preview } from './preview.js'
import { maxSearchRows, type KeyRow, type KeysPatch, type KeyQuery } from './protocol.js'

/** Keys compared in one turn of the event loop. */
const stepBudget = 5_000
/** What an owner counts towards that budget: there can be a presence list for each of many rooms. */
const ownerCost = 8
/** What a row counts towards it: its value is decoded and formatted. */
const rowCost = 100
/** Turns that compare keys in one tick. A longer search continues in the next. */
const stepsPerTick = 4
/** Changes sent in one tick. */
const maxChangesPerTick = 200
/** Changes that can wait. Beyond, the search starts again. */
const maxPendingChanges = 2_000
/** Ticks from a change until the matches are counted again. */
const recountDelayTicks = 10
/** Longest preview of a value. */
const maxTextLength = 300
/** Larger values are not decoded for a preview. */
const maxValueBytes = 16_384

/** Keys that were set, deleted or expired, by peer. */
export type KeyChanges = ReadonlyMap<string, ReadonlySet<string>>

type OwnedKey = Pick<KeyRow, 'peer' | 'key'>

/** The number of matching keys, and the first of them. */
interface Matches {
  readonly count: number
  readonly first: readonly OwnedKey[]
}

/** A client's search among the keys of all peers and shared maps: first the result, then its changes. */
export class KeySearch {
  readonly #owners: KeyOwners
  readonly #query: KeyQuery
  readonly #text: string
  #search: Generator<void, Matches, undefined> | undefined
  /** Matching keys that have changed, by peer. At most `pendingMax` in all. */
  readonly #pending = new Map<string, Set<string>>()
  #pendingCount = 0
  /** After this many more keys are gone, the search is repeated to refill the rows. Infinity if no key was left out. */
  #removalsUntilRefill = Infinity
  /** The count of the search, plus the keys that were set since. */
  #matchCountUpperBound = 0
  #recount: Generator<void, number, undefined> | undefined
  /** Whether keys have changed since the last count began. */
  #isCountStale = false

  constructor(port: PeerPort, want: KeyQuery) {
    this.#owners = new KeyOwners(port)
    this.#query = want
    this.#text = (want.text ?? '').toLowerCase()
    this.#search = this.#run()
  }

  /** Notes changed keys, by peer. Yields where a turn of the event loop must end. */
  *recordChanges(changes: KeyChanges): Steps {
    let left = stepBudget
    for (const [peer, keys] of changes) {
      for (const key of keys) {
        this.recordChange(peer, key)
        if ((left -= scanCost(key)) > 0) continue
        left = stepBudget
        yield
      }
    }
  }

  /** Notes that a key was set, deleted or expired. */
  recordChange(peer: string, key: string): void {
    if (!this.#matches(peer, key)) return
    let keys = this.#pending.get(peer)
    if (!keys) this.#pending.set(peer, (keys = new Set()))
    if (keys.has(key)) return
    keys.add(key)
    if (++this.#pendingCount > maxPendingChanges) this.restart()
  }

  /** Starts the search again. Its result replaces the previous one. */
  restart(): void {
    this.#pending.clear()
    this.#pendingCount = 0
    this.#recount = undefined
    this.#isCountStale = false
    this.#search = this.#run()
  }

  /**
   * Continues the search for one tick, and yields where a turn of the event loop must end. Returns the result, or
   * changes of it, if there are any.
   */
  *flush(): Generator<undefined, KeysPatch | undefined> {
    for (let turn = 0; this.#search; turn++) {
      if (turn === stepsPerTick) return undefined
      const { done, value } = this.#search.next()
      yield
      if (done !== true) continue
      this.#search = undefined
      this.#removalsUntilRefill = value.count > maxSearchRows ? maxSearchRows / 2 : Infinity
      this.#matchCountUpperBound = value.count
      const { set } = yield* this.#readRows(value.first)
      return { found: { want: this.#query, count: value.count }, set }
    }
    const counted = yield* this.#continueCount()
    if (this.#pendingCount === 0) return counted
    const { set, gone } = yield* this.#readRows([...this.#takeChanges()])
    this.#isCountStale = (this.#matchCountUpperBound += set.length) > maxSearchRows
    if ((this.#removalsUntilRefill -= gone.length) <= 0) this.restart()
    return { ...counted, ...(set.length > 0 && { set }), ...(gone.length > 0 && { gone }) }
  }

  /** A client without all rows cannot count the matches itself: a row that is new to it may be an old key. */
  *#continueCount(): Generator<undefined, KeysPatch | undefined> {
    if (this.#isCountStale) this.#recount ??= this.#recountAfterDelay()
    const step = this.#recount?.next()
    if (step !== undefined) yield
    if (step?.done !== true) return undefined
    this.#recount = undefined
    return { count: step.value }
  }

  *#recountAfterDelay(): Generator<void, number, undefined> {
    for (let tick = 0; tick < recountDelayTicks; tick++) yield
    this.#isCountStale = false
    return (yield* this.#run()).count
  }

  *#readRows(keys: readonly OwnedKey[]): Generator<undefined, { set: KeyRow[]; gone: OwnedKey[] }> {
    const set: KeyRow[] = []
    const gone: OwnedKey[] = []
    let left = stepBudget
    for (const { peer, key } of keys) {
      const entry = this.#owners.getEntry(peer, key, maxValueBytes)
      if ((left -= rowCost) <= 0) {
        left = stepBudget
        yield
      }
      if (entry) set.push(toKeyRow(peer, key, entry))
      else gone.push({ peer, key })
    }
    return { set, gone }
  }

  *#takeChanges(): Generator<OwnedKey> {
    let left = maxChangesPerTick
    for (const [peer, keys] of this.#pending) {
      for (const key of keys) {
        if (left-- === 0) return
        keys.delete(key)
        this.#pendingCount--
        yield { peer, key }
      }
      this.#pending.delete(peer)
    }
  }

  *#run(): Generator<void, Matches, undefined> {
    const found = new TopN<OwnedKey>(maxSearchRows, (a, b) => compareOwners(a.peer, b.peer))
    let count = 0
    let left = stepBudget
    for (const peer of this.#query.peer === undefined ? this.#owners.names() : [this.#query.peer]) {
      if ((left -= ownerCost) <= 0) {
        left = stepBudget
        yield
      }
      for (const key of this.#owners.keys(peer)) {
        if ((left -= scanCost(key)) < 0) {
          left = stepBudget
          yield
        }
        if (key === undefined || !this.#matches(peer, key)) continue
        count++
        found.add({ peer, key })
      }
    }
    return { count, first: found.sorted() }
  }

  #matches(peer: string, key: string): boolean {
    if (this.#query.peer !== undefined && peer !== this.#query.peer) return false
    return this.#text === '' || key.toLowerCase().includes(this.#text)
  }
}

function toKeyRow(peer: string, key: string, { value, bytes, version, expiresAt }: DecodedEntry): KeyRow {
  const text = bytes > maxValueBytes ? `<${bytes} bytes>` : preview(value, maxTextLength)
  return { peer, key, text, bytes, version, expiresAt: expiresAt ?? null }
}
