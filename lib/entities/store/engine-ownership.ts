import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineValues } from '../../queue/engine.js'
import { getRetryDelayMs } from '../retry-delay.js'
import { decodeState, encodeOwner, encodeState, encodeString, type getGroupNames } from './formats.js'
import type { HostLease } from './lease.js'
import type { LoadedState, Ownership, StoredState, StoreEvents } from './store.js'
import type { Semaphore } from '../../common/async/semaphore.js'

export interface EngineOwnershipDeps {
  readonly clock: Clock
  readonly values: EngineValues
  /** Limits the size of the writes in flight. All entity types on a peer share it. */
  readonly writes: Semaphore
  readonly groups: ReturnType<typeof getGroupNames>
  readonly events: StoreEvents
  /** Reports an engine error that no caller receives. */
  readonly onError: (error: unknown) => void
}

const keysPerPage = 100

const noState: LoadedState = { revision: 0, state: undefined }

/**
 * This host's ownership of a shard, as recorded in the queue engine. Once a later owner has loaded an entity's state,
 * this owner can't change it, even if it believes that its lease is still valid. Three rules ensure this:
 *
 * - Loading a value that another owner wrote rewrites it, which changes its revision, so that owner's later
 *   compare-and-set writes fail. A value that this owner wrote is rewritten only after a write with an unknown outcome,
 *   which may still arrive.
 * - Each value contains its writer's fencing token, so an earlier owner that loads it late notices the later owner.
 * - A key without a value has neither a revision nor a token, so its first write stores a placeholder, checks who owns
 *   the shard, and only then stores the state. A later owner either took over before that check or finds the
 *   placeholder.
 */
export class EngineOwnership implements Ownership {
  readonly token: number
  readonly #deps: EngineOwnershipDeps
  readonly #lease: HostLease
  readonly #shard: number
  /** The revision of the record that names this host as the shard's owner. */
  readonly #revision: number
  #isEnded = false
  /**
   * The keys whose last write has an unknown outcome, so it may still reach the engine. There is at most one entry per
   * key in the shard.
   */
  readonly #uncertainKeys = new Set<string>()
  /**
   * The latest write of this shard's keep-open marker, which flags it as having entities with `keepOpen()` in effect.
   * One write covers all the keys that are added until the next `listKeepOpenKeys` call.
   */
  #shardMarkerWrite: Promise<void> | undefined

  constructor(deps: EngineOwnershipDeps, lease: HostLease, shard: number, token: number, revision: number) {
    this.token = token
    this.#deps = deps
    this.#lease = lease
    this.#shard = shard
    this.#revision = revision
  }

  isValid(): boolean {
    return !this.#isEnded && this.#lease.isValid()
  }

  confirm(): Promise<boolean> | undefined {
    return this.#lease.confirm()
  }

  async load(key: string): Promise<LoadedState | undefined> {
    const { values, groups } = this.#deps
    const found = await values.get(groups.states, key)
    if (found === undefined) {
      this.#uncertainKeys.delete(key)
      return noState
    }
    const { token, state } = decodeState(found.bytes)
    if (token === this.token && state !== undefined && !this.#uncertainKeys.has(key))
      return { revision: found.revision, state }
    if (token > this.token && !(await this.#isOwner())) return undefined
    const revision = await this.#write(key, found.revision, state)
    return revision === undefined ? undefined : { revision, state }
  }

  async read(key: string): Promise<StoredState | undefined> {
    const { values, groups } = this.#deps
    const found = await values.get(groups.states, key)
    return found && decodeState(found.bytes).state
  }

  async fence(key: string): Promise<boolean> {
    const { values, groups } = this.#deps
    const found = await values.get(groups.states, key)
    if (found === undefined) return true
    const { token, state } = decodeState(found.bytes)
    if (token >= this.token) return true
    return (await this.#write(key, found.revision, state)) !== undefined
  }

  async save(key: string, before: LoadedState, state: StoredState | undefined): Promise<number | undefined> {
    const { onError } = this.#deps
    const wasKept = before.state?.isKept === true
    const isKept = state?.isKept === true
    if (isKept && !wasKept) await this.#addKeepOpenKey(key)
    const expected = before.revision === 0 ? await this.#writePlaceholder(key) : before.revision
    if (expected === undefined) return undefined
    const revision = await this.#write(key, expected, state)
    if (revision !== undefined && wasKept && !isKept) await this.removeKeepOpenKey(key).catch(onError)
    return revision
  }

  /**
   * Lists the keys that have `keepOpen()` in effect. If there are none, also removes the shard's keep-open marker,
   * which flags it as having such keys. Adding a key rewrites the marker, so a concurrent removal fails with a revision
   * conflict.
   */
  async listKeepOpenKeys(): Promise<string[]> {
    const { values, groups } = this.#deps
    const marker = await values.get(groups.keptShards, String(this.#shard))
    this.#shardMarkerWrite = undefined
    let keys: string[] = []
    for (let limit = keysPerPage, isFull = true; isFull; limit = 10 * keysPerPage) {
      const page = await values.keys(groups.kept(this.#shard), keys.at(-1) ?? '', limit)
      keys = keys.concat(page)
      isFull = page.length === limit
    }
    if (keys.length === 0 && marker !== undefined && (await this.#isOwner()) && this.isValid()) {
      await values.replace(groups.keptShards, String(this.#shard), marker.revision, undefined)
    }
    return keys
  }

  async removeKeepOpenKey(key: string): Promise<void> {
    const { values, groups } = this.#deps
    const group = groups.kept(this.#shard)
    const found = await values.get(group, key)
    if (found !== undefined && (await this.#isOwner())) await values.replace(group, key, found.revision, undefined)
  }

  async release(): Promise<void> {
    const { clock, values, groups, onError } = this.#deps
    this.#isEnded = true
    // A host that is shutting down ends its lease after the last release, which would fail the reads that are waiting.
    await this.#lease.waitForConfirmations()
    const free = encodeOwner({ token: this.token, lease: undefined })
    for (
      const startedAt = clock.now();
      this.#lease.isValid();
      await sleep(clock, getRetryDelayMs(clock.now() - startedAt))
    ) {
      try {
        return await this.#lease.waitWhileValid(
          values.replace(groups.owners, String(this.#shard), this.#revision, free),
        )
      } catch (error) {
        onError(error)
      }
    }
  }

  /**
   * Writes or removes an entity's state. It first waits for capacity, because the total size of the writes in flight is
   * limited. If the lease has ended by then, the write is dropped, because it would only delay later writes.
   */
  async #write(key: string, expected: number, state: StoredState | undefined): Promise<number | undefined> {
    const { values, groups, writes } = this.#deps
    const weight = key.length + (state?.bytes.length ?? 0)
    return writes.run(async () => {
      if (!this.#lease.isValid()) return undefined
      const bytes = state && encodeState({ token: this.token, state })
      try {
        const revision = await values.replace(groups.states, key, expected, bytes)
        if (revision !== undefined) this.#uncertainKeys.delete(key)
        return revision
      } catch (error) {
        this.#uncertainKeys.add(key)
        throw error
      }
    }, weight)
  }

  /**
   * Writes a placeholder and resolves to its revision. Resolves to undefined if the key already has state or another
   * owner.
   */
  async #writePlaceholder(key: string): Promise<number | undefined> {
    const { values, groups } = this.#deps
    const placeholder = encodeState({ token: this.token, state: undefined })
    let revision = await values.replace(groups.states, key, 0, placeholder)
    if (revision === undefined) {
      // The key already has a value. It can be replaced if it is only a placeholder, such as a delayed write from the
      // last time that the entity was open.
      const found = await values.get(groups.states, key)
      const value = found && decodeState(found.bytes)
      if (value !== undefined && (value.state !== undefined || value.token > this.token)) return undefined
      revision = await values.replace(groups.states, key, found?.revision ?? 0, placeholder)
    }
    if (revision === undefined || (await this.#isOwner())) return revision
    await values.replace(groups.states, key, revision, undefined)
    return undefined
  }

  async #addKeepOpenKey(key: string): Promise<void> {
    const { values, groups } = this.#deps
    await writeMarker(values, groups.kept(this.#shard), key)
    await (this.#shardMarkerWrite ??= writeMarker(values, groups.keptShards, String(this.#shard)).catch(
      (error: unknown) => {
        this.#shardMarkerWrite = undefined
        throw error
      },
    ))
  }

  async #isOwner(): Promise<boolean> {
    const { values, groups, events } = this.#deps
    if ((await values.get(groups.owners, String(this.#shard)))?.revision === this.#revision) return true
    this.#isEnded = true
    events.onShardLost(this.#shard, this)
    return false
  }
}

/** Writes a marker even if it already exists. The new revision makes any concurrent removal of the marker fail. */
export async function writeMarker(values: EngineValues, group: string, key: string): Promise<void> {
  let revision = 0
  while ((await values.replace(group, key, revision, encodeString())) === undefined) {
    revision = (await values.get(group, key))?.revision ?? 0
  }
}
