/** Where the owners of shards and the states of entities are: in a queue's engine, or in the hosts' memory. */

export interface StoredState {
  readonly version: number
  /** Whether the entity opens without a call. */
  readonly isKept: boolean
  readonly bytes: Uint8Array
}

export interface LoadedState {
  /** 0 without a state. */
  readonly revision: number
  readonly state: StoredState | undefined
}

/** One ownership of a shard by this host. */
export interface Ownership {
  readonly token: number
  /** Once false, it stays false. */
  isValid(): boolean
  /**
   * Reads a state, after which no earlier owner can change it. Resolves to undefined if it must be read again.
   *
   * @throws TelepathineError by rejection: `ERR_VALUE` for a state that this release cannot read, `ERR_QUEUE`
   */
  load(key: string): Promise<LoadedState | undefined>
  /** Reads a state, and changes nothing. */
  read(key: string): Promise<StoredState | undefined>
  /**
   * Like {@link Ownership.load}, for a key that may be open: a state that this owner has loaded keeps its revision.
   * Resolves to false if it must be tried again.
   */
  fence(key: string): Promise<boolean>
  /**
   * Replaces or removes a state. Gives the new revision, in memory at once; undefined if the state may have another
   * owner. After a rejection, the state may be stored.
   *
   * @throws TelepathineError `ERR_OVERLOAD`, and nothing has changed
   */
  save(key: string, before: LoadedState, state: StoredState | undefined): number | Promise<number | undefined>
  /**
   * The keys that are kept open, and perhaps outdated keys. If there are none, the shard leaves {@link
   * Store.keptShards}.
   */
  keptKeys(): Promise<string[]>
  /** Removes a key from {@link Ownership.keptKeys}. Only in a turn of an entity that is not kept. */
  removeKeptKey(key: string): Promise<void>
  /** Gives the shard up, after its entities have closed. Never rejects. */
  release(): Promise<void>
}

export interface EntityStore {
  /** Begins to report events. */
  start(): void
  /**
   * Tries once to get a shard; {@link StoreEvents.acquired} reports success. Resolves to the name of a peer that has
   * the shard, if one is known. Never rejects.
   */
  claim(shard: number): Promise<string | undefined>
  /** The shards with entities that are kept open, and perhaps shards that no longer have any. */
  keptShards(): Promise<number[]>
  /** The first stored keys behind `after`: all that the queue has, or those in this host's memory. */
  keys(after: string, limit: number): Promise<string[]>
  /** Ends all ownerships. Never rejects. */
  end(): Promise<void>
}

/** What a store reports to its host. */
export interface StoreEvents {
  /** Shards can be claimed. Hosts share their states if they have the same `identity`, and no different `place`. */
  ready(identity: string, place: string): void
  /** All ownerships have ended. Resolves when their entities have closed. */
  lost(): Promise<void>
  acquired(shard: number, ownership: Ownership): void
  /** An ownership has ended, because another host has the shard. */
  superseded(shard: number, ownership: Ownership): void
  /** The state of a key has come from another host, although this one owns its shard. */
  merged(shard: number, key: string): void
}
