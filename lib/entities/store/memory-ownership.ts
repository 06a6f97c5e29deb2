import { TelepathineError } from '../../common/errors.js'
import type { LoadedState, Ownership, StoredState } from './store.js'

/** The memory overhead of one state, in addition to its key and its bytes. */
const stateOverheadBytes = 300

/** The total size of the state in all of one host's shards, and its limit. */
export interface MemoryUsage {
  bytes: number
  readonly maxBytes: number
}

/**
 * Ownership of a shard when there is no queue. It holds the state of all the shard's entities, whether open or closed.
 */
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

  confirm(): undefined {
    return undefined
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
    const growth = estimateStateBytes(key, state) - estimateStateBytes(key, this.states.get(key))
    if (growth > 0 && bytes + growth > maxBytes) {
      const remedy = 'delete() some states, raise maxMemoryBytes, or use a queue'
      throw new TelepathineError('ERR_OVERLOAD', `maxMemoryBytes is ${maxBytes}, got ${bytes + growth}: ${remedy}`)
    }
    this.set(key, state)
    return state === undefined ? 0 : 1
  }

  /** Sets a state without checking the memory limit, because state handed off by another host must not be lost. */
  set(key: string, state: StoredState | undefined): void {
    this.#usage.bytes += estimateStateBytes(key, state) - estimateStateBytes(key, this.states.get(key))
    if (state === undefined) this.states.delete(key)
    else this.states.set(key, state)
  }

  clear(): void {
    for (const key of this.states.keys()) this.set(key, undefined)
  }

  async listKeepOpenKeys(): Promise<string[]> {
    return [...this.states].filter(([, { isKept }]) => isKept).map(([key]) => key)
  }

  /** Does nothing, because in-memory shards have no separate list of keep-open keys. */
  async removeKeepOpenKey(): Promise<void> {}
}

function estimateStateBytes(key: string, state: StoredState | undefined): number {
  return state === undefined ? 0 : key.length + state.bytes.length + stateOverheadBytes
}
