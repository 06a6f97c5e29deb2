import { TelepathineError } from '../../common/errors.js'
import type { Loaded, Ownership, StoredState } from './store.js'

/** What a state takes in memory besides its key and its bytes. */
const overheadBytes = 300

/** The bytes of the states of all shards of one host. */
export interface MemoryUse {
  bytes: number
  readonly bytesMax: number
}

/** A shard without a queue: the states of its entities, open or closed. */
export class MemoryOwnership implements Ownership {
  readonly token: number
  readonly states = new Map<string, StoredState>()
  readonly release: () => Promise<void>
  isEnded = false
  readonly #use: MemoryUse

  constructor(token: number, use: MemoryUse, release: () => Promise<void>) {
    this.token = token
    this.#use = use
    this.release = release
  }

  isValid(): boolean {
    return !this.isEnded
  }

  async load(key: string): Promise<Loaded> {
    const state = this.states.get(key)
    return { revision: state === undefined ? 0 : 1, state }
  }

  async read(key: string): Promise<StoredState | undefined> {
    return this.states.get(key)
  }

  async fence(): Promise<boolean> {
    return true
  }

  save(key: string, before: Loaded, state: StoredState | undefined): number | Promise<undefined> {
    if (this.isEnded || this.states.has(key) !== (before.revision !== 0)) return Promise.resolve(undefined)
    const { bytes, bytesMax } = this.#use
    const growth = sizeOf(key, state) - sizeOf(key, this.states.get(key))
    if (growth > 0 && bytes + growth > bytesMax) {
      const remedy = 'delete() some states, raise maxMemoryBytes, or use a queue'
      throw new TelepathineError('ERR_OVERLOAD', `maxMemoryBytes is ${bytesMax}, got ${bytes + growth}: ${remedy}`)
    }
    this.set(key, state)
    return state === undefined ? 0 : 1
  }

  /** Ignores the limit, which must not lose the states of another host. */
  set(key: string, state: StoredState | undefined): void {
    this.#use.bytes += sizeOf(key, state) - sizeOf(key, this.states.get(key))
    if (state === undefined) this.states.delete(key)
    else this.states.set(key, state)
  }

  clear(): void {
    for (const key of this.states.keys()) this.set(key, undefined)
  }

  async keptKeys(): Promise<string[]> {
    return [...this.states].filter(([, { isKept }]) => isKept).map(([key]) => key)
  }

  /** Memory has no separate list of kept keys, so there is nothing to remove. */
  async unlist(): Promise<void> {}
}

function sizeOf(key: string, state: StoredState | undefined): number {
  return state === undefined ? 0 : key.length + state.bytes.length + overheadBytes
}
