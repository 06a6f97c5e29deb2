import { TelepathineError } from '../../common/errors.js'
import type { LoadedState, Ownership, StoredState } from './store.js'

/** What a state takes in memory besides its key and its bytes. */
const overheadBytes = 300

/** The bytes of the states of all shards of one host. */
export interface MemoryUsage {
  bytes: number
  readonly maxBytes: number
}

/** A shard without a queue: the states of its entities, open or closed. */
export class MemoryOwnership implements Ownership {
  readonly token: number
  readonly states = new Map<string, StoredState>()
  readonly release: () => Promise<void>
  isEnded = false
  readonly #usage: MemoryUsage

  constructor(token: number, usage: MemoryUsage, release: () => Promise<void>) {
    this.token = token
    this.#usage = usage
    this.release = release
  }

  isValid(): boolean {
    return !this.isEnded
  }

  async load(key: string): Promise<LoadedState> {
    const state = this.states.get(key)
    return { revision: state === undefined ? 0 : 1, state }
  }

  async read(key: string): Promise<StoredState | undefined> {
    return this.states.get(key)
  }

  async fence(): Promise<boolean> {
    return true
  }

  save(key: string, before: LoadedState, state: StoredState | undefined): number | Promise<undefined> {
    if (this.isEnded || this.states.has(key) !== (before.revision !== 0)) return Promise.resolve(undefined)
    const { bytes, maxBytes } = this.#usage
    const growth = sizeOf(key, state) - sizeOf(key, this.states.get(key))
    if (growth > 0 && bytes + growth > maxBytes) {
      const remedy = 'delete() some states, raise maxMemoryBytes, or use a queue'
      throw new TelepathineError('ERR_OVERLOAD', `maxMemoryBytes is ${maxBytes}, got ${bytes + growth}: ${remedy}`)
    }
    this.set(key, state)
    return state === undefined ? 0 : 1
  }

  /** Ignores the limit, which must not lose the states of another host. */
  set(key: string, state: StoredState | undefined): void {
    this.#usage.bytes += sizeOf(key, state) - sizeOf(key, this.states.get(key))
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
  async removeKeptKey(): Promise<void> {}
}

function sizeOf(key: string, state: StoredState | undefined): number {
  return state === undefined ? 0 : key.length + state.bytes.length + overheadBytes
}
