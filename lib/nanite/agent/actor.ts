import { TelepathineError } from '../../common/errors.js'
import type { ActorCallback, Callback } from '../mapper/job.js'
import { requestArguments } from '../options.js'
import type { Deliverable, How, PushOptions, RequestOptions } from '../types.js'

/** What an actor needs from its agent. */
export interface ActorHost {
  readonly mapper: {
    request(type: string, payload: unknown, how: How<RequestOptions> | undefined, callback?: Callback): string | false
    push(type: string, payload: unknown, how?: How<PushOptions>): boolean | 'offline'
  }
}

/** Marks actors, including those from another copy of this package. */
const brand = Symbol.for('telepathine.nanite.actor')

const hosts = new WeakMap<object, ActorHost>()

/**
 * The base class of actors. Agents offer their methods: those named in `static expose` can be called remotely.
 *
 * ```ts
 * class Mock extends Actor {
 *   static expose = ['list']
 *
 *   list(filter) {
 *     return [1, 2, 3]
 *   }
 * }
 * agent.register(new Mock()) // serves /mock/list
 * ```
 *
 * An action is called with `(payload, deliverable)`, and `this` is the actor. Its result is the return value, or the
 * value of the returned promise. If it is a generator, each yielded value is an intermediate result; see {@link keyed}.
 * The exposed method `index` is also reached by the prefix alone.
 *
 * `static on_exception` handles exceptions in actions: a function `(method, deliverable, error) => …`, or the name of a
 * method. In TypeScript, `static expose: Exposed<Mock> = ['list']` accepts only names of actions.
 */
export class Actor {
  /** @internal */
  get [brand](): true {
    return true
  }

  /**
   * Sends a request to other actors; see {@link Mapper.request}. If no agent can serve it, the callback receives null.
   *
   * @throws TelepathineError as there; `ERR_STOPPED` also if the actor is not registered with an agent
   */
  request<T = unknown>(type: string, callback?: ActorCallback<T>): string | false
  /** As above. */
  request<T = unknown>(type: string, payload: unknown, callback?: ActorCallback<T>): string | false
  /** As above. */
  request<T = unknown>(
    type: string,
    payload: unknown,
    how: How<RequestOptions> | undefined,
    callback?: ActorCallback<T>,
  ): string | false
  request(type: string, ...given: readonly unknown[]): string | false {
    const { payload, how, callback } = requestArguments<ActorCallback>(given)
    const sent = hostOf(this).mapper.request(type, payload, how, callback)
    if (sent === false) queueMicrotask(() => callback?.(null))
    return sent
  }

  /** Sends a request without waiting for a result; see {@link Mapper.push}. */
  push(type: string, payload: unknown = '', how?: How<PushOptions>): boolean | 'offline' {
    return hostOf(this).mapper.push(type, payload, how)
  }
}

/** Names of methods that can be actions: those with a payload and a {@link Deliverable} at most. */
export type ActionName<A extends Actor> = {
  [K in keyof A]: A[K] extends (payload: never, deliverable: Deliverable) => unknown ? K : never
}[Exclude<keyof A, keyof Actor>] &
  string

/** The type of `static expose`: `static expose: Exposed<Mock> = ['list']`. */
export type Exposed<A extends Actor> = readonly ActionName<A>[]

/** The static members of an actor's class. */
export interface ActorClass {
  readonly name: string
  readonly expose?: unknown
  readonly on_exception?: unknown
}

/** Whether a value is an actor. */
export function isActor(value: unknown): value is Actor {
  return typeof value === 'object' && value !== null && (value as { [brand]?: unknown })[brand] === true
}

/** Whether a value is a class of actors. */
export function isActorClass(value: unknown): value is new () => Actor {
  return typeof value === 'function' && isActor(value.prototype) && isActor(Object.getPrototypeOf(value.prototype))
}

/** Connects an actor with the agent that it is registered with. */
export function attach(actor: Actor, host: ActorHost): void {
  hosts.set(actor, host)
}

function hostOf(actor: Actor): ActorHost {
  const host = hosts.get(actor)
  if (host !== undefined) return host
  throw new TelepathineError('ERR_STOPPED', `${actor.constructor.name} must be registered with an agent first`)
}
