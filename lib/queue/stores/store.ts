import { AsyncResource } from 'node:async_hooks'
import { checkNoExtraArguments } from '../../common/extra-arguments.js'
import { isThenable } from '../../common/arguments.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import { TelepathineError } from '../../common/errors.js'
import { checkFunction } from '../../common/options.js'
import type { Clock } from '../../common/time/clock.js'
import { checkTimestamp } from '../../common/time/times.js'
import { requireCapability } from '../capabilities.js'
import type { EngineStores, Item, ItemValue } from '../engine.js'
import { rethrowAsMaybeExecuted } from '../failures.js'
import type { KeyQueues } from './key-queues.js'
import { checkString, maxKeyBytes, maxNameBytes, maxValueBytes } from './limits.js'

/**
 * A property key for passing a previously read item to `update`. Set it on the update function, with the item that
 * `getWithItem` returned. The update can then skip its initial read, and is retried if the key has changed in the
 * meantime.
 *
 * @internal
 */
export const cachedItemSymbol = Symbol('seen item')

/**
 * A key-value store shared by all processes that use a queue. Open one with {@link Queue.store}. Each key is
 * linearizable: an operation takes effect at a single instant before it resolves. Within a process, operations on the
 * same key run in order.
 *
 * Keys are strings of 1 to 512 bytes. Values can be anything that a shared map accepts, up to 1 MiB.
 *
 * Every method can reject with a `TelepathineError`: `ERR_KEY` if the key or prefix is invalid, or `ERR_QUEUE` if the
 * queue fails or is closed. A write that rejects with `ERR_QUEUE` may still have taken effect.
 */
export class Store<V = unknown> {
  /** The name that the store was opened with. */
  readonly name: string
  /**
   * The clock that expiration times refer to, which is virtual in a simulation.
   *
   * @internal
   */
  readonly clock: Clock
  readonly #keyQueues: KeyQueues
  readonly #engine: EngineStores

  /** @internal */
  constructor(name: string, keyQueues: KeyQueues) {
    checkString('store name', name, 1, maxNameBytes)
    this.name = name
    this.clock = keyQueues.clock
    this.#keyQueues = keyQueues
    this.#engine = requireCapability(keyQueues.engine, 'stores', 'queue.store()')
  }

  /** Resolves to a copy of the key's value, or `undefined` if the key is missing or has expired. */
  async get(key: string): Promise<V | undefined> {
    return this.#decode(await this.#read(key))
  }

  /** @internal */
  async getWithItem(key: string): Promise<[value: V | undefined, item: ItemValue | undefined]> {
    const found = await this.#read(key)
    return [this.#decode(found), found]
  }

  /**
   * Replaces a key's value and expiration time, and resolves once the value is stored. Passing `undefined` as the value
   * deletes the key.
   *
   * @param expiresAt When the key expires, as Unix time in milliseconds. Default: never.
   * @throws Rejects with a `TelepathineError`: `ERR_VALUE` if `value` or `expiresAt` is invalid, or `ERR_TOO_LARGE`.
   */
  async set(key: string, value: V, expiresAt?: number): Promise<void> {
    checkNoExtraArguments('set()', arguments, 3, 'use update() for a conditional write')
    checkString('key', key, 1, maxKeyBytes)
    const stored = this.#encode(value, this.#checkExpiry(expiresAt) ?? Infinity)
    await this.#keyQueues.add(this.name, key, { kind: 'set', value: stored })
  }

  /** Deletes a key, and resolves to `true` if it had a value. If several callers race, only one receives `true`. */
  async delete(key: string): Promise<boolean> {
    checkNoExtraArguments('delete()', arguments, 1, 'call it once for each key')
    checkString('key', key, 1, maxKeyBytes)
    return (await this.#keyQueues.add(this.name, key, { kind: 'delete' })) as boolean
  }

  /**
   * Atomically replaces a key's value with the result of `change`, and resolves to that result. Returning `undefined`
   * deletes the key.
   *
   * @param change Receives a copy of the current value, and must not be `async`. It is called again if another process
   *   writes first, and only its last result is used. If it throws, the value is left unchanged and `update` rejects
   *   with that error.
   * @param expiresAt When the key expires, as Unix time in milliseconds, or `Infinity` for never. By default, the
   *   expiration time is unchanged. You can also pass a function that computes the new time from the current one
   *   (`undefined` if the key is missing). It runs each time `change` returns a value, and follows the same rules.
   * @throws Rejects with a `TelepathineError`: `ERR_VALUE` if the value or `expiresAt` is invalid; `ERR_OPTION` if
   *   `change` isn't a function; `ERR_BUSY` after 1,000 consecutive conflicts with other processes; or `ERR_TOO_LARGE`.
   *   The value is left unchanged.
   */
  async update<Next extends V | undefined>(
    key: string,
    change: (old: V | undefined) => Next,
    expiresAt?: number | ((present: number | undefined) => number | undefined),
  ): Promise<Next> {
    checkString('key', key, 1, maxKeyBytes)
    checkFunction('update function', change)
    const fixed = typeof expiresAt === 'function' ? undefined : this.#checkExpiry(expiresAt)
    // Run `change` in this caller's async context. Otherwise, it would see the AsyncLocalStorage values of another
    // caller whose write is in the same batch.
    const context = new AsyncResource('telepathine')
    const apply = (old: ItemValue | undefined): [ItemValue | undefined, Next] => {
      const next = context.runInAsyncScope(change, undefined, this.#decode(old))
      assertNotPromise(next, 'update function must return the value')
      let expiry = fixed
      if (typeof expiresAt === 'function' && next !== undefined) {
        const computed = context.runInAsyncScope(expiresAt, undefined, old?.expiresAt)
        assertNotPromise(computed, 'expiresAt function must return the time')
        expiry = this.#checkExpiry(computed)
      }
      return [this.#encode(next, expiry ?? old?.expiresAt ?? Infinity), next]
    }
    const item = (change as { [cachedItemSymbol]?: Item | ItemValue })[cachedItemSymbol]
    // If the earlier read was batched with a write, it returned the written value, which has no revision. Such an item
    // can't be used for compare-and-set.
    const seen = item !== undefined && 'revision' in item ? item : undefined
    return (await this.#keyQueues.add(this.name, key, { kind: 'update', apply, seen })) as Next
  }

  /**
   * Iterates over the keys that start with `prefix`, in code point order. Keys are fetched in pages, so one that is
   * added or deleted during iteration may or may not appear. All other keys appear exactly once.
   */
  async *keys(prefix = ''): AsyncGenerator<string, void, undefined> {
    checkNoExtraArguments('keys()', arguments, 1, 'exit the loop to stop early')
    prefix ??= ''
    checkString('prefix', prefix, 0, maxKeyBytes)
    await this.#keyQueues.waitForPending(this.name, prefix)
    for (let from: string | undefined = prefix; from !== undefined;) {
      const page: Awaited<ReturnType<EngineStores['keys']>> = await this.#engine.keys({
        store: this.name,
        prefix,
        from,
      })
      yield* page.keys
      from = page.next
    }
  }

  /**
   * Deletes all keys, or only those that start with `prefix`. This process's later operations on those keys wait until
   * it has finished. The keys are deleted in batches, so another process's concurrent write may or may not be deleted.
   */
  async clear(prefix = ''): Promise<void> {
    checkNoExtraArguments('clear()', arguments, 1, 'pass only one prefix')
    checkString('prefix', prefix, 0, maxKeyBytes)
    await this.#keyQueues.clear(this.name, prefix, async () => {
      const clearPage = (from: string) => this.#engine.clear({ store: this.name, prefix, from })
      for (let from = await clearPage(prefix); from !== undefined;)
        from = await clearPage(from).catch(rethrowAsMaybeExecuted)
    })
  }

  #read(key: string): Promise<ItemValue | undefined> {
    checkString('key', key, 1, maxKeyBytes)
    return this.#keyQueues.add(this.name, key, { kind: 'get' }) as Promise<ItemValue | undefined>
  }

  #checkExpiry(expiresAt: unknown): number | undefined {
    if (expiresAt === undefined || expiresAt === null) return undefined
    const moment = Math.floor(checkTimestamp('expiresAt', expiresAt, this.clock.wall(), 'ERR_VALUE'))
    return moment < Number.MAX_SAFE_INTEGER ? moment : Infinity
  }

  /** Encodes a value for storage. Returns undefined for a deletion, which includes a value that has already expired. */
  #encode(value: unknown, expiresAt: number): ItemValue | undefined {
    if (value === undefined) return undefined
    const bytes = toOwnedBytes(encodeValue(value, maxValueBytes))
    return expiresAt > this.clock.wall() ? { bytes, expiresAt } : undefined
  }

  #decode(value: ItemValue | undefined): V | undefined {
    return value && (decodeValue(value.bytes) as V)
  }
}

function assertNotPromise(result: unknown, rule: string): void {
  if (!isThenable(result)) return
  result.then(undefined, () => undefined)
  throw new TelepathineError('ERR_VALUE', `${rule}, got a promise: remove async`)
}
