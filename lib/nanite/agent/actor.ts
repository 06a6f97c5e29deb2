import { TelepathineError } from '../../common/errors.js'
import type { ActorCallback, Callback } from '../mapper/job.js'
import { parseRequestArguments } from '../options.js'
import type { Deliverable, How, PushOptions, RequestOptions } from '../types.js'

/** The interface that an agent provides to its actors. */
export interface ActorHost {
  readonly mapper: {
    request(type: string, payload: unknown, how: How<RequestOptions> | undefined, callback?: Callback): string | false
    push(type: string, ...given: readonly unknown[]): boolean | 'offline'
  }
}

/** Marks actors, including those from another copy of this package. */
const actorBrand = Symbol.for('telepathine.nanite.actor')

const actorHosts = new WeakMap<object, ActorHost>()

/**
 * The base class for actors. Once you register an actor with an {@link Agent}, the methods listed in `static expose`
 * become actions that can be called remotely.
 *
 * ```ts
 * class Mock extends Actor {
 *   static expose = ['list']
 *
 *   list(filter) {
 *     return [1, 2, 3]
 *   }
 * }
 * agent.register(new Mock()) // Serves /mock/list.
 * ```
 *
 * An action is called with `(payload, deliverable)`, with `this` set to the actor, and can return a value or a promise.
 * If it is a generator, each value it yields is sent as an intermediate result (see {@link keyed}). An action named
 * `index` also handles requests for the bare prefix, such as `/mock`.
 *
 * To handle errors thrown by actions, set `static on_exception` to a method name or a
 * `(method, deliverable, error) => …` function. In TypeScript, write `static expose: Exposed<Mock> = ['list']` to
 * type-check the action names.
 */
export class Actor {
  /** @internal */
  get [actorBrand](): true {
    return true
  }

  /**
   * Sends a request to other actors, like {@link Mapper.request}. If no agent can serve it, the callback receives
   * `null`.
   *
   * @throws A `TelepathineError` with code `ERR_STOPPED` if the actor isn't registered with an agent, or any error that
   *   {@link Mapper.request} throws.
   */
  request<T = unknown>(type: string, callback?: ActorCallback<T>): string | false
  /**
   * Sends a request with a payload to other actors, like {@link Mapper.request}. If no agent can serve it, the callback
   * receives `null`.
   *
   * @throws A `TelepathineError` with code `ERR_STOPPED` if the actor isn't registered with an agent, or any error that
   *   {@link Mapper.request} throws.
   */
  request<T = unknown>(type: string, payload: unknown, callback?: ActorCallback<T>): string | false
  /**
   * Sends a request to other actors using the selector or options in `how`, like {@link Mapper.request}. If no agent
   * can serve it, the callback receives `null`.
   *
   * @throws A `TelepathineError` with code `ERR_STOPPED` if the actor isn't registered with an agent, or any error that
   *   {@link Mapper.request} throws.
   */
  request<T = unknown>(
    type: string,
    payload: unknown,
    how: How<RequestOptions> | undefined,
    callback?: ActorCallback<T>,
  ): string | false
  request(type: string, ...given: readonly unknown[]): string | false {
    const { payload, how, callback } = parseRequestArguments<ActorCallback>(given)
    const sent = getActorHost(this).mapper.request(type, payload, how, callback)
    if (sent === false) queueMicrotask(() => callback?.(null))
    return sent
  }

  /** Sends a fire-and-forget request to other actors. See {@link Mapper.push}. */
  push(type: string, payload?: unknown, how?: How<PushOptions>): boolean | 'offline'
  push(type: string, payload: unknown = '', ...given: readonly unknown[]): boolean | 'offline' {
    return getActorHost(this).mapper.push(type, payload, ...given)
  }
}

/**
 * The names of an actor's methods that can be actions, because they require at most a payload and a
 * {@link Deliverable}.
 */
export type ActionName<A extends Actor> = {
  [K in keyof A]: A[K] extends (payload: never, deliverable: Deliverable) => unknown ? K : never
}[Exclude<keyof A, keyof Actor>] &
  string

/** Type-checks the action names in `static expose`, as in `static expose: Exposed<Mock> = ['list']`. */
export type Exposed<A extends Actor> = readonly ActionName<A>[]

/** The static members of an actor's class. */
export interface ActorClass {
  readonly name: string
  readonly expose?: unknown
  readonly on_exception?: unknown
}

/** Returns `true` if `value` is an {@link Actor} instance. */
export function isActor(value: unknown): value is Actor {
  return typeof value === 'object' && value !== null && (value as { [actorBrand]?: unknown })[actorBrand] === true
}

/** Returns `true` if `value` is a subclass of {@link Actor}. */
export function isActorClass(value: unknown): value is new () => Actor {
  return typeof value === 'function' && isActor(value.prototype) && isActor(Object.getPrototypeOf(value.prototype))
}

/** Links an actor to the agent that it is registered with. */
export function attachActor(actor: Actor, host: ActorHost): void {
  actorHosts.set(actor, host)
}

function getActorHost(actor: Actor): ActorHost {
  const host = actorHosts.get(actor)
  if (host !== undefined) return host
  throw new TelepathineError('ERR_STOPPED', `${actor.constructor.name} must be registered with an agent first`)
}
