/**
 * How the methods of an engine cross to its thread. The thread lists them by path, such as `add` or `values.get`.
 * A method that takes plain data and returns a promise needs no code on either side.
 */
import { capabilitiesOf } from '../capabilities.js'
import type { Capability, Delivery, Engine, LockRequest } from '../engine.js'

export type AnyMethod = (...args: unknown[]) => unknown
type Callback = (...args: never[]) => unknown

type Entries<T, Prefix extends string> = {
  [Name in keyof T & string]: NonNullable<T[Name]> extends Callback ? [`${Prefix}${Name}`, NonNullable<T[Name]>] : never
}[keyof T & string]

type MethodEntry =
  | Entries<Engine, ''>
  | { [Name in Capability]: Entries<NonNullable<Engine[Name]>, `${Name}.`> }[Exclude<Capability, 'transactions'>]

/** The methods that an engine in a thread may have, by path. */
export type EngineMethods = Omit<{ [Entry in MethodEntry as Entry[0]]: Entry[1] }, 'random' | 'stores.changeInPlace'>
export type MethodPath = keyof EngineMethods

type PathsTaking<Argument> = {
  [Path in MethodPath]: [Extract<Parameters<EngineMethods[Path]>[number], Argument>] extends [never] ? never : Path
}[MethodPath]

/** Methods that need code in the client, as they take a callback or return no promise. The compiler demands it. */
export type SpecialPath =
  | PathsTaking<Callback | LockRequest>
  | { [Path in MethodPath]: ReturnType<EngineMethods[Path]> extends Promise<unknown> ? never : Path }[MethodPath]

export interface DeliveryRule {
  /** The result for a delivery that has ended. */
  readonly resultIfEnded?: unknown
  /** Whether the result ends the delivery, so that the thread can forget it. */
  readonly endsDelivery: (result: unknown) => boolean
  /** Such a method rejects after its thread has failed. Otherwise the caller would take the outcome for stored. */
  readonly storesOutcome?: true
}

/** The methods whose first argument is a delivery. Only its id is sent. */
export const deliveryRules: Readonly<Record<string, DeliveryRule>> = {
  isCurrent: { resultIfEnded: false, endsDelivery: (result) => result === false },
  finish: { endsDelivery: () => true, storesOutcome: true },
  bury: { endsDelivery: () => true, storesOutcome: true },
  requeue: { endsDelivery: () => true },
  'control.park': { endsDelivery: () => false },
  'control.refund': { endsDelivery: () => false },
  'control.begin': { resultIfEnded: false, endsDelivery: (result) => result === false },
  'control.readiness': { resultIfEnded: 'waits', endsDelivery: (result) => result === 'waits' },
} satisfies Record<PathsTaking<Delivery>, DeliveryRule>

/** The bound methods of an engine and of its capabilities, by path. */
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

/** Gives an engine a method, and the capability that the path names. */
export function setMethod(engine: object, path: string, method: Callback): void {
  const [first, second] = path.split('.') as [string, string?]
  const owner = second === undefined ? engine : ((engine as Record<string, object>)[first] ??= {})
  Reflect.set(owner, second ?? first, method)
}
