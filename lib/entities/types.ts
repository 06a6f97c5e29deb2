/** The call that a method serves. */
export interface EntityCall {
  /** Name of the peer that calls. */
  readonly from: string
  /** Deadline of the call, as Unix time in milliseconds; undefined when it has none. */
  readonly deadline: number | undefined
  /** Aborts when the caller cancels the call or is lost, at the deadline, and when the entity is lost. */
  readonly signal: AbortSignal
}

/** An open entity, as its methods and hooks see it. They all receive the same object until it closes. */
export interface Entity<State = unknown, Event = unknown> {
  /** The key that callers pass to {@link Entities.get}. */
  readonly key: string
  /**
   * Each method and hook gets a copy of its own, which is stored when it returns. Other code, such as a timer, gets a
   * copy that it must not change: that throws, or fails the running method. To change the state, such code calls a
   * method.
   */
  state: State
  /** Aborts when the entity closes, or when this peer may have lost it. */
  readonly signal: AbortSignal
  /**
   * A fencing token. With a queue, it is higher than the token of each earlier owner. Let other systems refuse a token
   * that is lower than any they have seen.
   */
  readonly token: number
  /** The call that the running method serves; undefined in other code. */
  readonly call: EntityCall | undefined
  /**
   * Sends an event to the listeners of this entity. The events of a method leave once its state is stored, and not at
   * all if it throws.
   *
   * @throws TelepathineError `ERR_VALUE`; `ERR_TOO_LARGE` when the events of one call exceed 8 MiB
   */
  emit(event: Event): void
  /**
   * Keeps the entity open while it is idle; `false` ends that. This is stored with the state, so the next owner opens
   * the entity without a call.
   *
   * @throws TelepathineError `ERR_OPTION` outside of methods and hooks
   */
  keepOpen(isKept?: boolean): void
  /**
   * Deletes the stored state, and ends {@link Entity.keepOpen}. `state` is the initial state again.
   *
   * @throws TelepathineError `ERR_OPTION` outside of methods and hooks
   */
  delete(): void
}

/**
 * Why an entity closes: it is `idle`, it is `moving` to another host or its host stops, or it is `lost`. A lost entity
 * may have another owner already, and stores nothing more.
 */
export type CloseReason = 'idle' | 'moving' | 'lost'

/** The methods of an entity. Each receives the entity, and then the arguments of the caller. */
export type EntityMethods<State = unknown, Event = unknown> = Record<
  string,
  (entity: Entity<State, Event>, ...args: never[]) => unknown
>

/** The argument of {@link defineEntity}. */
export interface EntityDefinition<State, Methods, Event = unknown> {
  /** Returns the state of an entity that has none stored. It is stored with its first change. Default: undefined. */
  state?: ((key: string) => State) | undefined
  /** Version of the state's shape, an integer from 1; default 1. A peer never opens the state of a later version. */
  version?: number | undefined
  /** Converts a state of an earlier version, which is `from`, when its entity opens. Required from version 2. */
  migrate?: ((state: unknown, from: number) => NoInfer<State | PromiseLike<State>>) | undefined
  /** Milliseconds without a call after which the entity closes; default 60,000. Infinity is never. */
  idleMS?: number | undefined
  /** Runs before the first call. If it throws, that call fails and the entity stays closed. */
  open?: ((entity: Entity<NoInfer<State>, Event>) => unknown) | undefined
  /** Runs after the last call, unless the process dies. What it throws is an `error` event of the peer. */
  close?: ((entity: Entity<NoInfer<State>, Event>, reason: CloseReason) => unknown) | undefined
  /** The functions that callers can call, one at a time. */
  methods: Methods & EntityMethods<NoInfer<State>, Event>
}

/** A type of entities, which {@link defineEntity} returns. */
export interface EntityType<Methods = EntityMethods, Event = unknown> {
  /** Identifies the type in the cluster and in the queue. */
  readonly name: string
  /** Only for the compiler. */
  readonly '~types'?: readonly [Methods, Event]
}

/** The methods of one entity, as a caller sees them. */
export type EntityStub<Methods> = {
  readonly [Name in keyof Methods]: Methods[Name] extends (entity: never, ...args: infer Args) => infer Result
    ? (...args: Args) => Promise<Awaited<Result>>
    : never
}

/** Options of `new Entities(work, type, options)`. */
export interface EntitiesOptions {
  /** Whether entities may open on this peer; default true. With false it only calls and listens. */
  host?: boolean | undefined
  /** With a queue: milliseconds after which a silent peer loses its entities; 500 to 600,000, default 5,000. */
  leaseMS?: number | undefined
  /**
   * With a queue: whether entities wait for the end of the lease even if the port of their peer refuses connections;
   * default false. This rules out stale reads behind a firewall, and makes a killed peer cost `leaseMS`.
   */
  waitForLease?: boolean | undefined
  /** Most open entities of the type on this peer; default 250,000. Further ones fail with `ERR_OVERLOAD`. */
  maxOpen?: number | undefined
  /** Most calls that wait for one entity; default 10,000. Further calls fail with `ERR_BUSY`. */
  maxWaiting?: number | undefined
  /** Largest encoded state in bytes; up to 760 KiB, default 512 KiB. A larger one fails with `ERR_TOO_LARGE`. */
  maxStateBytes?: number | undefined
  /** Without a queue: most bytes of states on this peer; default 256 MiB. Growth beyond fails with `ERR_OVERLOAD`. */
  maxMemoryBytes?: number | undefined
}

/** Options of {@link Entities.get}, for each call through its result. */
export interface EntityCallOptions {
  /**
   * Milliseconds until a call fails with `ERR_TIMEOUT`; default 30,000. 0 and Infinity set no limit. A call that a
   * method or handler makes ends at the latest with the call that it serves.
   */
  timeout?: number | undefined
  /** Whether the calls inherit no deadline, abort or chain of callers from the running method; default false. */
  detached?: boolean | undefined
  /** Cancels the calls when it aborts. */
  signal?: AbortSignal | undefined
}

/** Options of {@link Entities.keys}. */
export interface EntityKeysOptions {
  /** Most keys of the page, 1 to 1,000; default 100. */
  limit?: number | undefined
  /** The `next` of the page before; default: the first page. */
  from?: string | undefined
}

/** A page of {@link Entities.keys}. */
export interface EntityKeys {
  /** Keys that have a stored state. */
  readonly keys: string[]
  /** The `from` of the next page; undefined on the last one. */
  readonly next: string | undefined
}

/** The result of {@link Entities.read}. */
export interface StoredEntity {
  /** The state as it was stored. */
  readonly state: unknown
  /** The version of the definition that has stored it. */
  readonly version: number
  /** Whether {@link Entity.keepOpen} is in effect. */
  readonly isKept: boolean
}

/** Options of {@link Entities.listen}. */
export interface ListenOptions {
  /** Ends the iterator with `ERR_ABORTED` when it aborts. */
  signal?: AbortSignal | undefined
  /** Called between two events where others may be missing. The listener is connected again by then. */
  onMissed?: (() => unknown) | undefined
}

/** The events of one entity, in order, as an async iterator. Leaving the loop ends the listener. */
export interface EntityEvents<Event = unknown> extends AsyncIterableIterator<Event>, AsyncDisposable {
  /** Resolves when the listener is connected, so that it gets all later events. Rejects if it ends before. */
  readonly ready: Promise<void>
  /** Ends the listener and drops the unread events. */
  return(): Promise<IteratorResult<Event>>
  /** Returns the iterator itself. */
  [Symbol.asyncIterator](): this
}
