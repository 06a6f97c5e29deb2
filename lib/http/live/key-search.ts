import type { Steps } from '../../common/pure/slices.js'
import type { PeerPort } from '../../peer/port.js'
import type { DecodedEntry } from '../../peer/state.js'
import { TopN } from './top-n.js'
import { compareRanks, type KeyRank, rankKey } from './key-order.js'
import { scanCost, KeyOwners } from './key-owners.js'
import { preview } from './preview.js'
import { maxSearchRows, type KeyRow, type KeysPatch, type KeyQuery } from './protocol.js'

/** Maximum work per event loop iteration, in units where comparing one short key costs 1. */
const maxCostPerStep = 5_000
/**
 * The cost of visiting a peer, map or presence list, counted against `maxCostPerStep`. It adds up, because an app can
 * have many presence lists, such as one per room.
 */
const ownerScanCost = 8
/**
 * The cost of building a result row, counted against `maxCostPerStep`. It includes decoding and formatting the value.
 */
const rowBuildCost = 100
/**
 * Maximum number of event loop iterations spent scanning keys per feed update (tick). A longer search continues in the
 * next tick.
 */
const stepsPerTick = 8
const maxChangesPerTick = 200
/** Maximum number of changes waiting to be sent. If it is exceeded, the search restarts. */
const maxPendingChanges = 2_000
/** Number of feed updates (ticks) to wait after a key changes before recounting the search matches. */
const recountDelayTicks = 10
/** Maximum length of a value preview. */
const maxPreviewLength = 300
/** Maximum size of a value that is decoded for a preview. */
const maxPreviewValueBytes = 16_384

/** Keys that were set, deleted or expired, by peer. */
export type KeyChanges = ReadonlyMap<string, ReadonlySet<string>>

type KeyWithOwner = Pick<KeyRow, 'peer' | 'key'>

/** The total number of matching keys, and the first `maxSearchRows` of them. */
interface SearchMatches {
  readonly count: number
  readonly first: readonly KeyWithOwner[]
}

/**
 * A client's live search over the keys of all peers and shared data. It produces the initial result, followed by
 * incremental updates.
 */
export class KeySearch {
  readonly #owners: KeyOwners
  readonly #query: KeyQuery
  readonly #lowercaseText: string
  #activeScan: Generator<void, SearchMatches, undefined> | undefined
  /** Whether the active scan has started to read keys, and whether another one has to follow it. */
  #scanState: 'new' | 'started' | 'outdated' = 'new'
  /** Matching keys that have changed, by peer. Holds at most `maxPendingChanges` in total. */
  readonly #pendingChanges = new Map<string, Set<string>>()
  #pendingCount = 0
  /**
   * The number of deletions left until the search is rerun. The client only has the first matches, so deleted rows
   * eventually have to be replaced. Infinity if the client has all matches.
   */
  #deletionsUntilRerun = Infinity
  /** The number of matches that the search found, plus the number of keys set since then. */
  #matchCountUpperBound = 0
  #activeRecount: Generator<void, number, undefined> | undefined
  /**
   * Whether the matches need recounting, because keys have changed since the last count started and there might be more
   * than `maxSearchRows` matches.
   */
  #isCountStale = false

  constructor(port: PeerPort, want: KeyQuery) {
    this.#owners = new KeyOwners(port)
    this.#query = want
    this.#lowercaseText = (want.text ?? '').toLowerCase()
    this.#activeScan = this.#scanKeys(true)
  }

  /** Records changed keys, grouped by peer. Yields whenever the event loop should get a chance to run. */
  *recordChanges(changes: KeyChanges): Steps {
    let left = maxCostPerStep
    for (const [peer, keys] of changes) {
      for (const key of keys) {
        this.recordChange(peer, key)
        if ((left -= scanCost(key)) > 0) continue
        left = maxCostPerStep
        yield
      }
    }
  }

  /** Records that a key was set, was deleted or has expired. */
  recordChange(peer: string, key: string): void {
    if (!this.#matchesQuery(peer, key)) return
    let keys = this.#pendingChanges.get(peer)
    if (!keys) this.#pendingChanges.set(peer, (keys = new Set()))
    if (keys.has(key)) return
    keys.add(key)
    if (++this.#pendingCount > maxPendingChanges) this.restart()
  }

  /**
   * Reruns the search. The new result replaces the previous one. A scan in progress finishes first, because it would
   * otherwise never finish while many keys are changing.
   */
  restart(): void {
    this.#pendingChanges.clear()
    this.#pendingCount = 0
    this.#activeRecount = undefined
    this.#isCountStale = false
    if (this.#scanState === 'new') this.#activeScan = this.#scanKeys(true)
    else this.#scanState = 'outdated'
  }

  /**
   * Advances the search by one tick, yielding whenever the event loop should get a chance to run. Returns the initial
   * result or an update to it, or undefined if there is nothing to send.
   */
  *flush(): Generator<undefined, KeysPatch | undefined> {
    for (let step = 0; this.#activeScan; step++) {
      if (step === stepsPerTick) return undefined
      if (this.#scanState === 'new') this.#scanState = 'started'
      const { done, value } = this.#activeScan.next()
      yield
      if (done !== true) continue
      this.#activeScan = this.#scanState === 'outdated' ? this.#scanKeys(true) : undefined
      this.#scanState = 'new'
      this.#deletionsUntilRerun = value.count > maxSearchRows ? maxSearchRows / 2 : Infinity
      this.#matchCountUpperBound = value.count
      const { set } = yield* this.#readRows(value.first)
      return { found: { want: this.#query, count: value.count }, set }
    }
    const counted = yield* this.#continueCount()
    if (this.#pendingCount === 0) return counted
    const { set, gone } = yield* this.#readRows([...this.#takeChanges()])
    this.#isCountStale = (this.#matchCountUpperBound += set.length) > maxSearchRows
    if ((this.#deletionsUntilRerun -= gone.length) <= 0) this.restart()
    return { ...counted, ...(set.length > 0 && { set }), ...(gone.length > 0 && { gone }) }
  }

  /**
   * Continues recounting the matching keys, and returns the new count once it is complete. A client that only has the
   * first matches can't maintain the count itself, because it can't distinguish a new key from an update to a key that
   * it never received.
   */
  *#continueCount(): Generator<undefined, KeysPatch | undefined> {
    if (this.#isCountStale) this.#activeRecount ??= this.#recountAfterDelay()
    const step = this.#activeRecount?.next()
    if (step !== undefined) yield
    if (step?.done !== true) return undefined
    this.#activeRecount = undefined
    return { count: step.value }
  }

  *#recountAfterDelay(): Generator<void, number, undefined> {
    for (let tick = 0; tick < recountDelayTicks; tick++) yield
    this.#isCountStale = false
    return (yield* this.#scanKeys(false)).count
  }

  *#readRows(keys: readonly KeyWithOwner[]): Generator<undefined, { set: KeyRow[]; gone: KeyWithOwner[] }> {
    const set: KeyRow[] = []
    const gone: KeyWithOwner[] = []
    let left = maxCostPerStep
    for (const { peer, key } of keys) {
      const entry = this.#owners.getEntry(peer, key, maxPreviewValueBytes)
      if ((left -= rowBuildCost) <= 0) {
        left = maxCostPerStep
        yield
      }
      if (entry) set.push(toKeyRow(peer, key, entry))
      else gone.push({ peer, key })
    }
    return { set, gone }
  }

  *#takeChanges(): Generator<KeyWithOwner> {
    let left = maxChangesPerTick
    for (const [peer, keys] of this.#pendingChanges) {
      for (const key of keys) {
        if (left-- === 0) return
        keys.delete(key)
        this.#pendingCount--
        yield { peer, key }
      }
      this.#pendingChanges.delete(peer)
    }
  }

  /** Counts the matching keys. If `findsFirst` is set, also finds the first ones in the sort order. */
  *#scanKeys(findsFirst: boolean): Generator<void, SearchMatches, undefined> {
    const found = new TopN<KeyRank>(maxSearchRows, compareRanks(this.#query))
    let count = 0
    let left = maxCostPerStep
    for (const peer of this.#query.peer === undefined ? this.#owners.names() : [this.#query.peer]) {
      if ((left -= ownerScanCost) <= 0) {
        left = maxCostPerStep
        yield
      }
      for (const key of this.#owners.keys(peer)) {
        if ((left -= scanCost(key)) < 0) {
          left = maxCostPerStep
          yield
        }
        if (key === undefined || !this.#matchesQuery(peer, key)) continue
        count++
        if (!findsFirst) continue
        // Ranking a key costs about as much as scanning it.
        left -= scanCost(key)
        found.add(rankKey(this.#query, peer, key, () => this.#owners.getEntry(peer, key, 0) ?? {}))
      }
    }
    return { count, first: found.sorted() }
  }

  #matchesQuery(peer: string, key: string): boolean {
    if (this.#query.peer !== undefined && peer !== this.#query.peer) return false
    return this.#lowercaseText === '' || key.toLowerCase().includes(this.#lowercaseText)
  }
}

function toKeyRow(peer: string, key: string, { value, bytes, version, expiresAt }: DecodedEntry): KeyRow {
  const text = bytes > maxPreviewValueBytes ? '<too large to preview>' : preview(value, maxPreviewLength)
  return { peer, key, text, bytes, version, expiresAt: expiresAt ?? null }
}
