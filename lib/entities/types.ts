/** Describes the call that an entity method is handling. */
export interface EntityCall {
  /** The name of the calling peer. */
  readonly from: string
  /** The call's deadline as Unix time in milliseconds, or `undefined` if it has none. */
  readonly deadline: number | undefined
  /** Aborts if the caller cancels the call or goes away, the deadline passes, or this peer loses the entity. */
  readonly signal: AbortSignal
}

/** An open entity, as passed to its methods and hooks. They all receive the same object until the entity closes. */
export interface Entity<State = unknown, Event = unknown> {
  /** The entity's key, which callers pass to {@link Entities.get}. */
  readonly key: string
  /**
   * The entity's state. Each method and hook works on its own copy, which is stored when it returns.
   *
   * Other code, such as a timer callback, sees a read-only copy and must call a method to change the state. Modifying
   * that copy either throws or causes the running method to fail.
   */
  state: State
  /** Aborts when the entity closes, or as soon as this peer may no longer own it. */
  readonly signal: AbortSignal
  /**
   * A fencing token. With a queue, it is higher than every previous owner's token. External systems should reject a
   * token that is lower than the highest one they have seen.
   */
  readonly token: number
  /** The call that the current method is handling, or `undefined` outside a method. */
  readonly call: EntityCall | undefined
  /**
   * Sends an event to this entity's listeners. Events emitted by a method are sent after its state has been stored, and
   * are discarded if it throws.
   *
   * @throws A `TelepathineError` with code `ERR_VALUE`, or `ERR_TOO_LARGE` if one call emits more than 8 MiB of events.
   */
  emit(event: Event): void
  /**
   * Keeps the entity open while it is idle. Pass `false` to turn this off. The setting is stored with the state, so the
   * next owner opens the entity without waiting for a call.
   *
   * @throws A `TelepathineError` with code `ERR_OPTION` if called outside a method or hook.
   */
  keepOpen(isKept?: boolean): void
  /**
   * Deletes the stored state, resets `state` to its initial value, and turns off {@link Entity.keepOpen}.
   *
   * @throws A `TelepathineError` with code `ERR_OPTION` if called outside a method or hook.
   */
  delete(): void
}

/**
 * Why an entity is closing:
 *
 * - `idle`: The entity is no longer in use.
 * - `moving`: The entity is moving to another host, or its host is shutting down.
 * - `lost`: Another host may already own the entity, so changes are no longer stored.
 */
export type CloseReason = 'idle' | 'moving' | 'lost'

/** An entity's methods, keyed by name. Each receives the entity, followed by the caller's arguments. */
export type EntityMethods<State = unknown, Event = unknown> = Record<
  string,
  (entity: Entity<State, Event>, ...args: never[]) => unknown
>

/** The state, methods and hooks that make up an entity type. Pass it to {@link defineEntity}. */
export interface EntityDefinition<State, Methods, Event = unknown> {
  /**
   * Returns the initial state for an entity that has none stored. The state isn't stored until it first changes.
   * Default: the initial state is `undefined`.
   */
  state?: ((key: string) => State) | undefined
  /** The state's schema version, a positive integer. A peer never opens state stored by a newer version. Default: 1. */
  version?: number | undefined
  /** Converts state stored by an older version (`from`) when the entity opens. Required if `version` is 2 or higher. */
  migrate?: ((state: unknown, from: number) => NoInfer<State | PromiseLike<State>>) | undefined
  /** How long the entity stays open without calls, in milliseconds. Use `Infinity` for no limit. Default: 60,000. */
  idleMS?: number | undefined
  /** A hook that runs before the entity's first call. If it throws, that call fails and the entity stays closed. */
  open?: ((entity: Entity<NoInfer<State>, Event>) => unknown) | undefined
  /** A hook that runs after the entity's last call, unless the process dies. If it throws, the peer emits `error`. */
  close?: ((entity: Entity<NoInfer<State>, Event>, reason: CloseReason) => unknown) | undefined
  /** The methods exposed to callers. Each entity runs one call at a time. */
  methods: Methods & EntityMethods<NoInfer<State>, Event>
}

/** An entity type, as returned by {@link defineEntity}. */
export interface EntityType<Methods = EntityMethods, Event = unknown> {
  /** The name that identifies this type in the cluster and in the queue. */
  readonly name: string
  /** Used only for type inference. */
  readonly '~types'?: readonly [Methods, Event]
}

/** A stub for calling one entity's methods, as returned by {@link Entities.get}. */
export type EntityStub<Methods> = {
  readonly [Name in keyof Methods]: Methods[Name] extends (entity: never, ...args: infer Args) => infer Result
    ? (...args: Args) => Promise<Awaited<Result>>
    : never
}

/** Options for {@link Entities}. */
export interface EntitiesOptions {
  /** Whether this peer hosts entities. If `false`, it can only call and listen to them. Default: `true`. */
  host?: boolean | undefined
  /**
   * How long an unresponsive peer keeps its entities, in milliseconds, from 500 to 600,000. It applies once the host
   * has a queue. Default: 5,000.
   */
  leaseMS?: number | undefined
  /**
   * Whether to wait for the previous owner's lease to expire even if its port refuses connections. On PostgreSQL and
   * JetStream, this prevents a second instance when a firewall blocks a live host, and reads no longer confirm the
   * lease. Failover from a killed peer then takes about `leaseMS`. It applies once the host has a queue.
   * Default: `false`.
   */
  waitForLease?: boolean | undefined
  /**
   * The maximum number of open entities of this type on this peer. Opening more fails with `ERR_OVERLOAD`.
   * Default: 250,000.
   */
  maxOpen?: number | undefined
  /** The maximum number of waiting calls per entity. Additional calls fail with `ERR_BUSY`. Default: 10,000. */
  maxWaiting?: number | undefined
  /**
   * The maximum encoded size of one entity's state in bytes, up to 760 KiB. Without a queue, it also can't exceed a
   * quarter of the dispatcher's `maxPayloadBytes`. Storing a larger state fails with `ERR_TOO_LARGE`. Default: 512 KiB.
   */
  maxStateBytes?: number | undefined
  /**
   * The maximum total size of this entity type's state on this peer, in bytes. Changes that would exceed it fail with
   * `ERR_OVERLOAD`. Applies only without a queue. Default: 256 MiB.
   */
  maxMemoryBytes?: number | undefined
}

/** Options for {@link Entities.get}. They apply to every call made through the returned stub. */
export interface EntityCallOptions {
  /**
   * How long a call can take before it fails with `ERR_TIMEOUT`, in milliseconds. Use 0 or `Infinity` for no limit. A
   * call made from a method or handler is also limited by the deadline of the call being handled. Default: 30,000.
   */
  timeout?: number | undefined
  /** If `true`, calls don't inherit the running method's deadline, cancellation or call chain. Default: `false`. */
  detached?: boolean | undefined
  /** A signal that cancels the calls when it aborts. */
  signal?: AbortSignal | undefined
}

/** Options for {@link Entities.keys}. */
export interface EntityKeysOptions {
  /** The maximum number of keys per page, from 1 to 1,000. Default: 100. */
  limit?: number | undefined
  /** The `next` cursor from the previous page. Omit it to fetch the first page. */
  from?: string | undefined
}

/** A page of keys, as returned by {@link Entities.keys}. */
export interface EntityKeys {
  /** The keys of entities that have stored state. */
  readonly keys: string[]
  /** The cursor to pass as `from` to fetch the next page, or `undefined` if this is the last page. */
  readonly next: string | undefined
}

/** An entity's stored state, as returned by {@link Entities.read}. */
export interface StoredEntity {
  /** The state as it was stored, without migration. */
  readonly state: unknown
  /** The `version` of the entity definition that stored the state. */
  readonly version: number
  /** Whether {@link Entity.keepOpen} is in effect. */
  readonly isKept: boolean
}

/** Options for {@link Entities.listen}. */
export interface ListenOptions {
  /** A signal that cancels the subscription. When it aborts, the iterator rejects with `ERR_ABORTED`. */
  signal?: AbortSignal | undefined
  /** Called at the point in the stream where events may have been missed, after the listener has reconnected. */
  onMissed?: (() => unknown) | undefined
}

/** An async iterator that yields one entity's events in order. Breaking out of the loop unsubscribes. */
export interface EntityEvents<Event = unknown> extends AsyncIterableIterator<Event>, AsyncDisposable {
  /** Resolves once the listener is connected and will receive all later events. Rejects if it is closed first. */
  readonly ready: Promise<void>
  /** Unsubscribes and discards any unread events. */
  return(): Promise<IteratorResult<Event>>
  /** Returns the iterator itself. */
  [Symbol.asyncIterator](): this
}
