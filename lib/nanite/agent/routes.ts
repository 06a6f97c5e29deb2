import { invalidArgument } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import { checkStringArray } from '../../common/options.js'
import { Actor, isActor, type ActorClass } from './actor.js'
import { checkPrefix, defaultPrefix, toRoute } from '../names.js'
import type { Deliverable, ExceptionHandler } from '../types.js'

/** An actor method that can be called through a route. */
export interface Action {
  readonly actor: Actor
  readonly method: string
}

type Method = (payload: unknown, deliverable: Deliverable) => unknown

/** The name of the action that handles a route with no method name, such as `/mock`. */
const indexMethod = 'index'

/** An agent's registered actors and their routes. */
export class ActorRoutes {
  /** Each actor's actions, keyed by the actor's prefix. */
  readonly #actionsByPrefix = new Map<string, ReadonlyMap<string, Action>>()

  /** All routes, in registration order. */
  get services(): readonly string[] {
    return [...this.#actionsByPrefix].flatMap(([prefix, actions]) =>
      Array.from(actions.keys(), (method) => toRoute(prefix, method)),
    )
  }

  /**
   * Adds an actor, replacing any existing actor with the same prefix.
   *
   * @throws TelepathineError `ERR_OPTION`, `ERR_KEY`
   */
  register(actor: unknown, prefix?: string): void {
    if (!isActor(actor)) throw invalidArgument('actor', actor, 'an instance of a class that extends Actor')
    const { name } = actor.constructor
    if (!prefix && name === '') {
      throw new TelepathineError('ERR_KEY', 'prefix must be given for an actor whose class has no name')
    }
    const { on_exception: handler } = actor.constructor as unknown as ActorClass
    if (handler !== undefined && handler !== null && getExceptionHandler(actor) === undefined)
      throw invalidArgument(`on_exception of ${name}`, handler, 'a function or the name of one of its methods')
    this.#actionsByPrefix.set(checkPrefix(prefix ?? defaultPrefix(name)), collectActions(actor))
  }

  /**
   * Finds the action for a route. The last segment names the method, and the rest is the actor's prefix. If that
   * doesn't match, the whole route is tried as a prefix, with the `index` method. Returns undefined for an unknown
   * route.
   */
  find(route: string): Action | undefined {
    const path = route.replaceAll(/\/+/g, '/').replaceAll(/^\/|\/$/g, '')
    const slash = path.lastIndexOf('/')
    const named = slash === -1 ? undefined : this.#actionsByPrefix.get(path.slice(0, slash))?.get(path.slice(slash + 1))
    return named ?? this.#actionsByPrefix.get(path)?.get(indexMethod)
  }
}

/** Runs an action. The method is looked up on each call, in case it has been replaced. */
export function invokeAction({ actor, method }: Action, deliverable: Deliverable): unknown {
  return methodsOf(actor)[method]?.(deliverable.payload, deliverable)
}

/** Returns the `on_exception` handler of an actor's class, if it has one. */
export function getExceptionHandler(actor: Actor): ExceptionHandler | undefined {
  const { on_exception: given } = actor.constructor as unknown as ActorClass
  const handler: unknown = typeof given === 'string' ? methodsOf(actor)[given] : given
  return typeof handler === 'function' ? (handler as ExceptionHandler) : undefined
}

/** Returns an actor's exposed actions. */
function collectActions(actor: Actor): ReadonlyMap<string, Action> {
  const { name, expose } = actor.constructor as unknown as ActorClass
  if (expose === undefined && Array.isArray(methodsOf(actor)['expose']))
    throw new TelepathineError('ERR_OPTION', `expose of ${name} is an instance field: declare it as static expose`)
  const methods = checkStringArray(`expose of ${name}`, typeof expose === 'string' ? [expose] : (expose ?? []))
  for (const method of methods) {
    const run: unknown = methodsOf(actor)[method]
    if (typeof run !== 'function' || run === methodsOf(Actor.prototype)[method] || method.includes('/'))
      throw invalidArgument(`each name in expose of ${name}`, method, 'one of its methods')
  }
  return new Map(methods.map((method) => [method, { actor, method }]))
}

function methodsOf(actor: Actor): Readonly<Record<string, Method | undefined>> {
  return actor as unknown as Readonly<Record<string, Method | undefined>>
}
