/** Interfaces for storing shard ownership and entity state, either in a queue engine or in the hosts' memory. */

export interface StoredState {
  readonly version: number
  /** Whether `keepOpen()` is in effect, so that the entity opens without waiting for a call. */
  readonly isKept: boolean
  readonly bytes: Uint8Array
}

export interface LoadedState {
  /** The revision of the stored state, or 0 if there is none. */
  readonly revision: number
  readonly state: StoredState | undefined
}

/** One period of this host's ownership of a shard. */
export interface Ownership {
  readonly token: number
  /** Whether this host still owns the shard. Once it returns false, it always does. */
  isValid(): boolean
  /**
   * Checks that this host is still the owner, because another host can take over before `isValid` notices. Returns
   * undefined if no check is needed. Never rejects.
   */
  confirm(): Promise<boolean> | undefined
  /**
   * Reads an entity's state, and prevents earlier owners from changing it. Resolves to undefined if the read must be
   * retried.
   *
   * @throws Rejects with a `TelepathineError`: `ERR_VALUE` if this release can't read the state, or `ERR_QUEUE`.
   */
  load(key: string): Promise<LoadedState | undefined>
  /** Reads an entity's state without any side effects. */
  read(key: string): Promise<StoredState | undefined>
  /**
   * Prevents earlier owners from changing an entity's state, like {@link Ownership.load}. Resolves to false if it must
   * be retried.
   *
   * Unlike `load`, this can be called while the entity is open. It never rewrites a state that this owner has already
   * loaded, so the revision that the entity's next write expects stays valid.
   */
  fence(key: string): Promise<boolean>
  /**
   * Replaces or removes an entity's state. Returns the new revision (synchronously for in-memory state), or undefined
   * if the entity may have another owner. If the promise rejects, the state may still have been stored.
   *
   * @throws TelepathineError `ERR_OVERLOAD`, in which case nothing has changed
   */
  save(key: string, before: LoadedState, state: StoredState | undefined): number | Promise<number | undefined>
  /**
   * Resolves to the keys of the entities that have `keepOpen()` in effect, possibly including some that no longer do.
   * If there are none, the shard is removed from {@link EntityStore.listKeepOpenShards}.
   */
  listKeepOpenKeys(): Promise<string[]>
  /**
   * Removes a key from the stored list of entities that have `keepOpen()` in effect. Call this only from an invocation
   * that has exclusive access to the entity, and only if the entity no longer has that setting.
   */
  removeKeepOpenKey(key: string): Promise<void>
  /** Gives up ownership of the shard after its entities have closed. Never rejects. */
  release(): Promise<void>
}

export interface EntityStore {
  /** Starts the store, which then reports {@link StoreEvents}. */
  start(): void
  /**
   * Makes one attempt to claim a shard, and reports success through {@link StoreEvents.onShardAcquired}. Resolves to
   * the name of another peer that owns the shard, if one is known. Never rejects.
   */
  claim(shard: number): Promise<string | undefined>
  /** Resolves to the shards that have keep-open entities, possibly including shards that no longer have any. */
  listKeepOpenShards(): Promise<number[]>
  /**
   * Resolves to up to `limit` stored keys that follow `after`. A queue lists all keys, whereas an in-memory store lists
   * only this host's keys.
   */
  keys(after: string, limit: number): Promise<string[]>
  /** Gives up ownership of all shards. Never rejects. */
  end(): Promise<void>
}

/** The events that a store reports to its host. */
export interface StoreEvents {
  /**
   * Called once this host can claim shards. `identity` identifies the queue, and `place` is its database ID, if known.
   * Hosts with the same `identity` share their state, unless they report different database IDs.
   */
  onReady(identity: string, place: string): void
  /** Called when this host has lost all its shards. Resolves once their entities have closed. */
  onAllShardsLost(): Promise<void>
  onShardAcquired(shard: number, ownership: Ownership): void
  /** Called when this host has lost a shard because another host now owns it. */
  onShardLost(shard: number, ownership: Ownership): void
  /** Called when a key's state has arrived from a host's memory, in case this host already owns the shard. */
  onStateMerged(shard: number, key: string): void
}
