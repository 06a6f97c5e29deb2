import type { Store } from '../queue/stores/store.js'
import { checkStore } from './check.js'

/** The part of a storage adapter that the types of Keyv ask for. Only Keyv calls it. */
export interface KeyvStore {
  /** The adapter's options, which Keyv 5 reads. */
  readonly opts: object
  /** The namespace of the keys, which Keyv sets. */
  namespace?: string | undefined
  /** The value as Keyv has serialized it. */
  get<V>(key: string): Promise<V | undefined>
  /** Stores a value for `ttl` milliseconds; by default for ever. */
  set(key: string, value: unknown, ttl?: number): Promise<boolean>
  /** Whether the key has a value. */
  has(key: string): Promise<boolean>
  /** Resolves to whether the key had a value. */
  delete(key: string): Promise<boolean>
  /** Deletes the keys of the namespace. */
  clear(): Promise<void>
  /** The adapter has no events: its errors are rejections. */
  on(event: string, listener: (error: unknown) => void): this
}

/**
 * A storage adapter for Keyv 5 and 6. Each Keyv needs an adapter of its own. Adapters with different namespaces may
 * share a store.
 *
 * ```ts
 * const cache = new Keyv(keyvStore(queue.store('cache')))
 * ```
 *
 * @throws TelepathineError `ERR_OPTION` without a store
 */
export function keyvStore(store: Store): KeyvStore {
  return new KeyvAdapter(checkStore('keyvStore', store))
}

/** Values that the iterator reads together. */
const readsMax = 100

/** Keyv 6 leaves the namespace to an adapter only if the adapter has all these methods, and each is `async`. */
class KeyvAdapter implements KeyvStore {
  /** Keyv 5 has an iterator only for the dialects on its list. */
  readonly opts = { dialect: 'postgres', url: '' }
  namespace: string | undefined = undefined
  readonly #store: Store
  #isKeyv6 = false

  constructor(store: Store) {
    this.#store = store
  }

  /**
   * Detects Keyv 6, the only version that reads this property. Without capabilities it passes lifetimes like Keyv 5.
   */
  get capabilities(): undefined {
    this.#isKeyv6 = true
    return undefined
  }

  /** The escapes keep the namespace `a` from clearing `a:b`. */
  get #prefix(): string {
    return `${(this.namespace ?? '').replaceAll(/[%:]/g, encodeURIComponent)}:`
  }

  async get<V>(key: string): Promise<V | undefined> {
    return (await this.#store.get(this.#prefix + key)) as V | undefined
  }

  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    await this.#store.set(this.#prefix + key, value, typeof ttl === 'number' ? Date.now() + ttl : undefined)
    return true
  }

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined
  }

  async delete(key: string): Promise<boolean> {
    return this.#store.delete(this.#prefix + key)
  }

  async clear(): Promise<void> {
    await this.#store.clear(this.#prefix)
  }

  async getMany(keys: readonly string[]): Promise<unknown[]> {
    return Promise.all(keys.map((key) => this.get(key)))
  }

  async setMany(entries: readonly { key: string; value: unknown; ttl?: number }[]): Promise<boolean[]> {
    return Promise.all(entries.map(({ key, value, ttl }) => this.set(key, value, ttl)))
  }

  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)))
  }

  /** Keyv 6 wants a result for each key, and Keyv 5 one for all. */
  async deleteMany(keys: readonly string[]): Promise<boolean[] | boolean> {
    const results = await Promise.all(keys.map((key) => this.delete(key)))
    return this.#isKeyv6 ? results : results.every(Boolean)
  }

  async *iterator(): AsyncGenerator<[string, unknown]> {
    const prefix = this.#prefix
    const keys: string[] = []
    const read = async (): Promise<[string, unknown][]> => {
      const entries = keys.splice(0).map(async (key): Promise<[string, unknown]> => {
        return [key.slice(prefix.length), await this.#store.get(key)]
      })
      return (await Promise.all(entries)).filter(([, value]) => value !== undefined)
    }
    for await (const key of this.#store.keys(prefix)) if (keys.push(key) === readsMax) yield* await read()
    yield* await read()
  }

  on(): this {
    return this
  }
}
