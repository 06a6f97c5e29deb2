/**
 * Whether `A` and `B` are exactly the same type. Like all files in this directory, this one is only compiled, never
 * run.
 */

export type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false

/** `typeOf(value).is<number>()` compiles only if the value has exactly that type. */
export declare function typeOf<Actual>(value: Actual): {
  is<Expected>(...differs: Equal<Actual, Expected> extends true ? [] : [actual: never]): void
}

/** Returns a value of type `T`. */
export declare function some<T>(): T

// @ts-expect-error: a wider type differs
typeOf(some<number>()).is<unknown>()
// @ts-expect-error: so does `any`
typeOf(JSON.parse('1')).is<number>()
// @ts-expect-error: and `never`
typeOf(some<never>()).is<number>()
