import type { Held } from '../../peer/state.js'
import type { PeerPort } from '../../peer/port.js'
import { Shared } from '../../maps/shared.js'
import type { SharedRow } from './protocol.js'

/** Owner of the keys that are the names of counters. */
const counters = 'counters'

/** Everything that has keys: all known peers, and what they share; see {@link SharedRow}. */
export class KeyOwners {
  readonly #port: PeerPort

  constructor(port: PeerPort) {
    this.#port = port
  }

  names(): string[] {
    return [this.#port.name, ...this.#port.state.allPeers()].sort().concat(this.shared().map(({ key }) => key))
  }

  /** What is shared, with its size. */
  shared(): SharedRow[] {
    const shared = this.#shared
    if (shared === undefined) return []
    const count = shared.counterNames().length
    return [
      // first, as the dashboard cuts the list
      ...(count > 0 ? [{ key: counters, size: count }] : []),
      ...shared
        .mapSizes()
        .map(({ name, size }) => ({ key: `map ${name}`, size }))
        .sort(byKey),
      ...shared
        .presenceSizes()
        .map(({ name, size }) => ({ key: `presence ${name}`, size }))
        .sort(byKey),
    ]
  }

  keys(owner: string): Iterable<string> {
    const [kind, name] = partsOf(owner)
    const shared = this.#shared
    if (kind === undefined || shared === undefined) return this.#port.state.keys(owner)
    if (kind === 'map') return shared.mapKeys(name)
    return kind === 'presence' ? (shared.listed(name)?.names() ?? []) : shared.counterNames()
  }

  /** A key; its value is decoded if it takes at most `bytesMax`. */
  held(owner: string, key: string, bytesMax: number): Held | undefined {
    const [kind, name] = partsOf(owner)
    const shared = this.#shared
    if (kind === undefined || shared === undefined) return this.#port.state.held(owner, key, bytesMax)
    if (kind === 'map') return shared.held(name, key, bytesMax)
    const value = kind === 'presence' ? shared.listed(name)?.get(key) : shared.counter(key).value
    if (value === undefined || (Array.isArray(value) && value.length === 0)) return undefined
    return { value, bytes: 0, version: 0, expiresAt: undefined }
  }

  /** Reports changes of what is shared. Returns a function that ends it. */
  watchShared(changed: (owner: string, key: string) => void): () => void {
    const off = this.#shared?.tables.watch((kind, name, key) => {
      changed(kind === 'counter' ? counters : `${kind} ${name}`, key)
    })
    return off ?? (() => undefined)
  }

  get #shared(): Shared | undefined {
    return this.#port.owned(Shared)
  }
}

function byKey(a: SharedRow, b: SharedRow): number {
  return a.key < b.key ? -1 : 1
}

/** The kind and name of something shared; no kind: a peer, whose name has no space. */
function partsOf(owner: string): [kind: 'map' | 'presence' | 'counter' | undefined, name: string] {
  if (owner === counters) return ['counter', '']
  const space = owner.indexOf(' ')
  const kind = owner.slice(0, Math.max(0, space))
  return kind === 'map' || kind === 'presence' ? [kind, owner.slice(space + 1)] : [undefined, owner]
}
