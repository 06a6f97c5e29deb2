/**
 * Defines how an engine's methods are proxied to its thread. The thread lists them by path, such as `add` or
 * `values.get`. A method that takes plain data and returns a promise needs no special code on either side.
 */
import { capabilitiesOf } from '../capabilities.js'
import type { Capability, Delivery, Engine, LockRequest } from '../engine.js'

export type AnyMethod = (...args: unknown[]) => unknown
type Callback = (...args: never[]) => unknown

type MethodEntries<T, Prefix extends string> = {
  [Name in keyof T & string]: NonNullable<T[Name]> extends Callback ? [`${Prefix}${Name}`, NonNullable<T[Name]>] : never
}[keyof T & string]

type MethodEntry =
  | MethodEntries<Engine, ''>
  | { [Name in Capability]: MethodEntries<NonNullable<Engine[Name]>, `${Name}.`> }[
      | 'locks'
      | 'records'
      | 'values'
      | 'control']

/** The methods that an engine in a thread may have, keyed by a path such as `add` or `values.get`. */
export type EngineMethods = Omit<{ [Entry in MethodEntry as Entry[0]]: Entry[1] }, 'random'>
export type MethodPath = keyof EngineMethods

type MethodPathsWithArgument<Argument> = {
  [Path in MethodPath]: [Extract<Parameters<EngineMethods[Path]>[number], Argument>] extends [never] ? never : Path
}[MethodPath]

/**
 * The paths (such as `values.get`) of the methods that can't simply be forwarded to the thread, because they take a
 * callback or don't return a promise. This type makes the compiler check that the client has custom code for each of
 * them.
 */
export type CustomProxyMethodPath =
  | MethodPathsWithArgument<Callback | LockRequest>
  | { [Path in MethodPath]: ReturnType<EngineMethods[Path]> extends Promise<unknown> ? never : Path }[MethodPath]

export interface DeliveryRule {
  /** The result to return if the delivery has already ended. */
  readonly resultIfEnded?: unknown
  /** Returns whether a result ends the delivery, so that the thread can stop tracking it. */
  readonly endsDelivery: (result: unknown) => boolean
  /**
   * Whether the method stores an outcome. Such a method must reject if the thread that delivered the job has failed,
   * because the caller would otherwise assume that the outcome was stored.
   */
  readonly storesOutcome?: true
}

/** The methods whose first argument is a delivery. Only the delivery's ID is sent to the thread. */
export const deliveryRules: Readonly<Record<string, DeliveryRule>> = {
  isCurrent: { resultIfEnded: false, endsDelivery: (result) => result === false },
  finish: { endsDelivery: () => true, storesOutcome: true },
  bury: { endsDelivery: () => true, storesOutcome: true },
  requeue: { endsDelivery: () => true },
  'control.park': { endsDelivery: () => false },
  'control.refund': { endsDelivery: () => false },
  'control.begin': { resultIfEnded: false, endsDelivery: (result) => result === false },
  'control.readiness': { resultIfEnded: 'waits', endsDelivery: (result) => result === 'waits' },
} satisfies Record<MethodPathsWithArgument<Delivery>, DeliveryRule>

/** Returns the bound methods of an engine and its capabilities, by path. */
export function collectMethods(engine: Engine): Map<string, AnyMethod> {
  const methods = new Map<string, AnyMethod>()
  const collect = (owner: object, prefix: string): void => {
    for (let level = owner; level !== Object.prototype; level = Object.getPrototypeOf(level) as object) {
      for (const name of Object.getOwnPropertyNames(level)) {
        const value: unknown = Reflect.get(owner, name)
        if (typeof value === 'function' && name !== 'constructor') {
          methods.set(prefix + name, (value as AnyMethod).bind(owner))
        }
      }
    }
  }
  collect(engine, '')
  for (const capability of capabilitiesOf(engine)) collect(engine[capability] as object, `${capability}.`)
  return methods
}

/** Sets the method at a path on an engine, creating the capability object if necessary. */
export function setMethod(engine: object, path: string, method: Callback): void {
  const [first, second] = path.split('.') as [string, string?]
  const owner = second === undefined ? engine : ((engine as Record<string, object>)[first] ??= {})
  Reflect.set(owner, second ?? first, method)
}
