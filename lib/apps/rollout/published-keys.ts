import { isDeepStrictEqual } from 'node:util'
import { createDebug } from '../../common/debug.js'
import type { Telepathine } from '../../telepathine.js'

const log = createDebug('telepathine:apps')

/**
 * The per-peer keys that an app host publishes. Writes that the peer rejects, for example under overload, are retried.
 */
export class PublishedKeys {
  readonly #peer: Pick<Telepathine, 'set' | 'delete'>
  readonly #values = new Map<string, unknown>()
  readonly #failedKeys = new Set<string>()

  constructor(peer: Pick<Telepathine, 'set' | 'delete'>) {
    this.#peer = peer
  }

  /** Returns the most recently set value, even if it hasn't been published yet. */
  get(key: string): unknown {
    return this.#values.get(key)
  }

  /** Publishes a value, unless it is equal to the current one. */
  setIfChanged(key: string, value: unknown): void {
    if (!isDeepStrictEqual(value, this.#values.get(key))) this.set(key, value)
  }

  set(key: string, value: unknown): void {
    this.#values.set(key, value)
    this.#publishKey(key)
  }

  /** Deletes all keys that start with `prefix`. */
  deleteAll(prefix: string): void {
    for (const key of this.#values.keys()) {
      if (!key.startsWith(prefix)) continue
      this.#values.delete(key)
      this.#publishKey(key)
    }
  }

  /** Retries the writes that were rejected. */
  retry(): void {
    for (const key of this.#failedKeys) this.#publishKey(key)
  }

  #publishKey(key: string): void {
    try {
      if (this.#values.has(key)) this.#peer.set(key, this.#values.get(key))
      else this.#peer.delete(key)
      this.#failedKeys.delete(key)
    } catch (error) {
      log('cannot publish %s: %s', key, error)
      this.#failedKeys.add(key)
    }
  }
}
