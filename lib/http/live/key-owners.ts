import type { DecodedEntry } from '../../peer/state.js'
import type { PeerPort } from '../../peer/port.js'
import { SharedRegistry, type CollectionSize } from '../../maps/shared.js'
import { TopN } from './top-n.js'
import type { SharedRow } from './protocol.js'

/** The owner name under which the key search lists shared counters. Each counter appears as one key. */
const countersOwnerName = 'counters'

/** Number of maps or presence lists examined before yielding to the event loop. */
const collectionsPerIteration = 5_000

/**
 * Provides uniform access to everything that has keys (an owner): all known peers, plus shared maps, presence lists and
 * counters (see {@link SharedRow}).
 */
export class KeyOwners {
  readonly #port: PeerPort

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Yields the names of all owners, in no particular order. */
  *names(): Iterable<string> {
    yield* [this.#port.name, ...this.#port.state.view.peers('all')]
    const shared = this.#shared
    if (shared === undefined) return
    yield countersOwnerName
    for (const { name } of shared.mapSizes()) yield `map ${name}`
    for (const { name } of shared.presenceSizes()) yield `presence ${name}`
  }

  /** Returns up to `limit` rows with the sizes of the shared data structures, sorted by kind and name. */
  *shared(limit = Infinity): Generator<undefined, SharedRow[]> {
    const shared = this.#shared
    if (shared === undefined) return []
    const count = shared.counterCount
    return [
      ...(count > 0 ? [{ key: countersOwnerName, size: count }] : []),
      ...(yield* firstRowsByName('map', shared.mapSizes(), limit)),
      ...(yield* firstRowsByName('presence', shared.presenceSizes(), limit)),
    ].slice(0, limit)
  }

  /**
   * Returns the keys of a peer or shared data structure. The iterable yields undefined for each entry that it skips.
   */
  keys(owner: string): Iterable<string | undefined> {
    const [kind, name] = parseOwner(owner)
    const shared = this.#shared
    if (kind === undefined || shared === undefined) return this.#port.state.walkKeys(owner)
    if (kind === 'map') return shared.mapKeys(name)
    return kind === 'presence' ? (shared.findPresence(name)?.names() ?? []) : shared.counterNames()
  }

  /** Returns the entry for a key. The value is only decoded if its size is at most `maxBytes`. */
  getEntry(owner: string, key: string, maxBytes: number): DecodedEntry | undefined {
    const [kind, name] = parseOwner(owner)
    const shared = this.#shared
    if (kind === undefined || shared === undefined) return this.#port.state.getEntry(owner, key, maxBytes)
    if (kind === 'map') return shared.inspectEntry(name, key, maxBytes)
    const value = kind === 'presence' ? shared.findPresence(name)?.get(key) : shared.counterValue(key)
    if (value === undefined || (Array.isArray(value) && value.length === 0)) return undefined
    return { value, bytes: 0, version: 0, expiresAt: undefined }
  }

  /** Returns the peer that wrote a map entry, or undefined for any other kind of key. */
  getWriter(owner: string, key: string): string | undefined {
    const [kind, name] = parseOwner(owner)
    return kind === 'map' ? this.#shared?.entryWriter(name, key) : undefined
  }

  /** Subscribes to changes in shared maps, presence lists and counters. Returns a function that unsubscribes. */
  watchShared(changed: (owner: string, key: string) => void): () => void {
    const off = this.#shared?.tables.watch((kind, name, key) => {
      changed(kind === 'counter' ? countersOwnerName : `${kind} ${name}`, key)
    })
    return off ?? (() => undefined)
  }

  get #shared(): SharedRegistry | undefined {
    return this.#port.getInstance(SharedRegistry)
  }
}

function* firstRowsByName(
  kind: string,
  all: Iterable<CollectionSize>,
  limit: number,
): Generator<undefined, SharedRow[]> {
  const first = new TopN<CollectionSize>(limit, (a, b) => (a.name < b.name ? -1 : 1))
  let count = 0
  for (const each of all) {
    first.add(each)
    if (++count % collectionsPerIteration === 0) yield
  }
  return first.sorted().map(({ name, size }) => ({ key: `${kind} ${name}`, size }))
}

/**
 * Splits an owner name, such as `map settings`, into its kind and name. The kind is undefined for a peer, whose name
 * never contains a space.
 */
function parseOwner(owner: string): [kind: 'map' | 'presence' | 'counter' | undefined, name: string] {
  if (owner === countersOwnerName) return ['counter', '']
  const space = owner.indexOf(' ')
  const kind = owner.slice(0, Math.max(0, space))
  return kind === 'map' || kind === 'presence' ? [kind, owner.slice(space + 1)] : [undefined, owner]
}

/**
 * Returns the relative cost of scanning a key, for limiting the work per event loop iteration. The cost is 1, plus 1
 * for every 64 characters.
 */
export function scanCost(key: string | undefined): number {
  return 1 + ((key?.length ?? 0) >> 6)
}
