import { describeValue, invalidArgument, redactedError } from '../common/arguments.js'
import { encodeValue } from '../common/codec/values.js'
import { checkNoExtraArguments } from '../common/extra-arguments.js'
import { errorCodeOf } from '../common/thrown.js'
import { reportToAllPeers } from '../common/warnings.js'
import { maxValueBytes } from '../queue/stores/limits.js'
import type { Store } from '../queue/stores/store.js'
import { checkStore } from './check.js'
import { getStoreClock } from './store-clock.js'

/** The storage adapter interface required by Keyv's typings. It is meant to be called only by Keyv. */
export interface KeyvStore {
  /** The adapter's options, which Keyv 5 reads. */
  readonly opts: object
  /** The key namespace, which is set by Keyv. Changing it throws `ERR_OPTION` if Keyv instances share the adapter. */
  namespace?: string | undefined
  /** Resolves to the value stored under `key`, in Keyv's serialized form. */
  get<V>(key: string): Promise<V | undefined>
  /**
   * Stores a value for `ttl` milliseconds, or indefinitely if `ttl` is omitted. If the value exceeds 1 MiB, the key is
   * deleted and the promise rejects.
   */
  set(key: string, value: unknown, ttl?: number): Promise<boolean>
  /** Resolves to `true` if the key exists. */
  has(key: string): Promise<boolean>
  /** Deletes a key. Resolves to `true` if it existed. */
  delete(key: string): Promise<boolean>
  /** Deletes all keys in the namespace. */
  clear(): Promise<void>
  /** Has no effect, because the adapter doesn't emit events. It reports errors by rejecting. */
  on(event: string, listener: (error: unknown) => void): this
}

/**
 * Creates a storage adapter for Keyv 5 or 6. Each Keyv instance needs its own adapter, but adapters with different
 * namespaces can share a store.
 *
 * ```ts
 * const cache = new Keyv(keyvStore(queue.store('cache')))
 * ```
 *
 * @throws A `TelepathineError` with code `ERR_OPTION` if `store` isn't a store.
 */
export function keyvStore(store: Store): KeyvStore {
  checkNoExtraArguments('keyvStore()', arguments, 1, 'pass options to Keyv')
  return new KeyvAdapter(checkStore('keyvStore', store))
}

/** The number of values that the iterator reads concurrently. */
const readBatchSize = 100

/**
 * The storage adapter for Keyv 5 and 6. Keyv 6 leaves namespace handling to an adapter only if the adapter has all of
 * the methods below, and they are all `async`.
 */
class KeyvAdapter implements KeyvStore {
  /** Keyv 5 provides an iterator only for database dialects that it knows, so this adapter claims to be PostgreSQL. */
  readonly opts = { dialect: 'postgres', url: '' }
  readonly #store: Store
  #namespace: string | undefined
  #isKeyv6 = false
  /** The number of `on` calls. Each Keyv instance makes one, just before it assigns its namespace. */
  #subscriptions = 0
  /** The value of `#subscriptions` when the first Keyv instance was created. */
  #firstSubscription: number | undefined

  constructor(store: Store) {
    this.#store = store
  }

  get namespace(): string | undefined {
    return this.#namespace
  }

  /**
   * A single Keyv instance can change its namespace, as Cacheable does. Instances that share the adapter must agree on
   * it, because Keyv doesn't tell the adapter which of them is calling.
   */
  set namespace(namespace: string | undefined) {
    if (this.#subscriptions > 0) this.#firstSubscription ??= this.#subscriptions
    if (namespace !== this.#namespace && this.#subscriptions > (this.#firstSubscription ?? 0)) {
      const namespaces = `${describeValue(this.#namespace)} and ${describeValue(namespace)}`
      const problem = `Keyv instances with the namespaces ${namespaces} cannot share an adapter`
      throw redactedError('ERR_OPTION', `${problem}: call keyvStore() once for each instance`)
    }
    this.#namespace = namespace
  }

  /**
   * A getter that detects Keyv 6, the only version that reads this property. It returns no capabilities, so that Keyv 6
   * passes TTLs the same way as Keyv 5.
   */
  get capabilities(): undefined {
    this.#isKeyv6 = true
    return undefined
  }

  /**
   * The key prefix for this adapter's namespace. The namespace is escaped, so that clearing the namespace `a` doesn't
   * also clear `a:b`.
   */
  get #prefix(): string {
    return `${(this.#namespace ?? '').replaceAll(/[%:]/g, encodeURIComponent)}:`
  }

  async get<V>(key: string): Promise<V | undefined> {
    return (await this.#store.get(this.#prefix + key)) as V | undefined
  }

  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    const expiresAt = toExpiresAt(ttl, getStoreClock(this.#store).wall())
    try {
      // Check the size before calling the store, because an oversized value makes this adapter delete the key. If it
      // waited for the store to reject the value first, that deletion could remove a newer value.
      encodeValue(value, maxValueBytes)
    } catch (error) {
      if (errorCodeOf(error) === 'ERR_TOO_LARGE') await this.#handleOversizedValue(key)
      throw error
    }
    await this.#store.set(this.#prefix + key, value, expiresAt)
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
    const writes = entries.map(({ key, value, ttl }) => this.set(key, value, ttl))
    // Wait for all writes even if one is rejected, so that the next read in any process sees the other entries.
    await Promise.allSettled(writes)
    return Promise.all(writes)
  }

  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)))
  }

  /**
   * Deletes several keys. Keyv 6 expects one result per key. Keyv 5 expects a single result: whether any key existed,
   * as with Redis.
   */
  async deleteMany(keys: readonly string[]): Promise<boolean[] | boolean> {
    const results = await Promise.all(keys.map((key) => this.delete(key)))
    return this.#isKeyv6 ? results : results.some(Boolean)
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
    for await (const key of this.#store.keys(prefix)) if (keys.push(key) === readBatchSize) yield* await read()
    yield* await read()
  }

  on(): this {
    this.#subscriptions++
    // Keyv 6 assigns no namespace by default.
    if (this.#isKeyv6) this.#firstSubscription ??= this.#subscriptions
    return this
  }

  /**
   * Warns about an oversized value and deletes its key. Keyv swallows rejections by default, so the cache would
   * otherwise silently keep serving the old value.
   */
  async #handleOversizedValue(key: string): Promise<void> {
    reportToAllPeers({
      code: 'ERR_TOO_LARGE',
      subject: `large value in ${this.#store.name}`,
      cause: `a value for the cache ${describeValue(this.#store.name)} is larger than 1 MiB, so its key is deleted`,
      detail: describeValue(key),
      remedy: 'split or compress the value',
    })
    await this.delete(key)
  }
}

/**
 * Converts a TTL to an expiry time. A `ttl` that comes from an environment variable can be a string, or NaN for no TTL.
 * Both are accepted, as with Redis.
 */
function toExpiresAt(ttl: unknown, now: number): number | undefined {
  if (ttl === undefined || ttl === null || ttl === false || Number.isNaN(ttl)) return undefined
  const ttlMs = typeof ttl === 'string' ? Number(ttl) : ttl
  if (typeof ttlMs !== 'number' || Number.isNaN(ttlMs)) throw invalidArgument('ttl', ttl, 'a number of milliseconds')
  return typeof ttl === 'string' && ttlMs === 0 ? undefined : now + ttlMs
}
