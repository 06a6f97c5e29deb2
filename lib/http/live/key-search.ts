import type { PeerPort } from '../../peer/port.js'
import { First } from './first.js'
import { compareOwners, costOf, KeyOwners } from './key-owners.js'
import { preview } from './preview.js'
import type { KeyRow, KeysPatch, KeyWant } from './protocol.js'

/** Keys compared in one tick. A longer search continues in the next. */
const budget = 20_000
/** What an owner counts towards that budget: there can be a presence list for each of many rooms. */
const ownerCost = 8
/** Rows in the result of a search. */
const foundMax = 500
/** Changes sent in one tick. */
const changesMax = 200
/** Changes that can wait. Beyond, the search starts again. */
const pendingMax = 2_000
/** Longest preview of a value. */
const textLengthMax = 300
/** Larger values are not decoded for a preview. */
const valueBytesMax = 16_384

/** A client's search among the keys of all peers and shared maps: first the result, then its changes. */
export class KeySearch {
  readonly #owners: KeyOwners
  readonly #want: KeyWant
  readonly #text: string
  #search: Generator<void, KeysPatch, undefined> | undefined
  /** Matching keys that have changed, by peer. At most `pendingMax` in all. */
  readonly #pending = new Map<string, Set<string>>()
  #pendingCount = 0

  constructor(port: PeerPort, want: KeyWant) {
    this.#owners = new KeyOwners(port)
    this.#want = want
    this.#text = (want.text ?? '').toLowerCase()
    this.#search = this.#run()
  }

  /** Notes that a key was set, deleted or expired. */
  changed(peer: string, key: string): void {
    if (!this.#matches(peer, key)) return
    let keys = this.#pending.get(peer)
    if (!keys) this.#pending.set(peer, (keys = new Set()))
    if (keys.has(key)) return
    keys.add(key)
    if (++this.#pendingCount > pendingMax) this.restart()
  }

  /** Starts the search again. Its result replaces the previous one. */
  restart(): void {
    this.#pending.clear()
    this.#pendingCount = 0
    this.#search = this.#run()
  }

  /** Continues the search. Returns its result, or changes of it, if there are any. */
  flush(): KeysPatch | undefined {
    if (this.#search) {
      const { done, value } = this.#search.next()
      if (done !== true) return undefined
      this.#search = undefined
      return value
    }
    if (this.#pendingCount === 0) return undefined
    const set: KeyRow[] = []
    const gone: { peer: string; key: string }[] = []
    for (const { peer, key } of this.#takeChanges()) {
      const row = this.#row(peer, key)
      if (row) set.push(row)
      else gone.push({ peer, key })
    }
    return { ...(set.length > 0 && { set }), ...(gone.length > 0 && { gone }) }
  }

  *#takeChanges(): Generator<{ peer: string; key: string }> {
    let left = changesMax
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

  *#run(): Generator<void, KeysPatch, undefined> {
    const found = new First<{ peer: string; key: string }>(foundMax, (a, b) => compareOwners(a.peer, b.peer))
    let count = 0
    let left = budget
    for (const peer of this.#want.peer === undefined ? this.#owners.names() : [this.#want.peer]) {
      if ((left -= ownerCost) <= 0) {
        left = budget
        yield
      }
      for (const key of this.#owners.keys(peer)) {
        if ((left -= costOf(key)) < 0) {
          left = budget
          yield
        }
        if (key === undefined || !this.#matches(peer, key)) continue
        count++
        found.add({ peer, key })
      }
    }
    return {
      found: { want: this.#want, count },
      set: found.sorted().flatMap(({ peer, key }) => this.#row(peer, key) ?? []),
    }
  }

  #matches(peer: string, key: string): boolean {
    if (this.#want.peer !== undefined && peer !== this.#want.peer) return false
    return this.#text === '' || key.toLowerCase().includes(this.#text)
  }

  #row(peer: string, key: string): KeyRow | undefined {
    const held = this.#owners.held(peer, key, valueBytesMax)
    if (!held) return undefined
    const { value, bytes, version, expiresAt = null } = held
    const text = bytes > valueBytesMax ? `<${bytes} bytes>` : preview(value, textLengthMax)
    return { peer, key, text, bytes, version, expiresAt }
  }
}
