import type { Heard, Known } from './types.js'

/**
 * Declares the names and types that your application uses. Pass it as a type argument, as in
 * `new Telepathine<Shop>(…)`. Schemas are checked only at compile time.
 *
 * ```ts
 * interface Shop {
 *   keys: { load: number; [key: `user:${string}`]: User }
 *   events: { order: Order }
 *   services: { price(item: string): number }
 * }
 * ```
 *
 * An omitted section accepts any name and value.
 */
export interface Schema {
  /** The value type of each per-peer key. */
  keys?: object
  /** The payload type of each event. Use `void` for an event without a payload. */
  events?: object
  /** The value type of each shared map. */
  maps?: object
  /** The function signature of each service. A streaming service returns an `AsyncIterable`. */
  services?: object
  /** The function signature of each durable job. */
  jobs?: object
}

/**
 * The placeholder for an omitted schema or input type. It lets you pass a peer with a schema where one without a schema
 * is expected, and vice versa.
 */
// oxlint-disable-next-line typescript/no-explicit-any -- no other type is assignable in both directions
export type Unchecked = any

// The conditional types below test only the schema, never an argument. Without a schema, the compiler can therefore
// resolve them to plain types up front, so subclasses and mocks don't need the types in this file.

/** Evaluates to `Typed` if there is a schema, even an empty one, and to `Plain` otherwise. */
export type IfSchema<S, Typed, Plain> = [Schema, keyof Schema] extends [S, keyof S] ? Plain : Typed

/** Evaluates to `Typed` if the schema section `Part` declares any names, and to `Plain` otherwise. */
export type IfDeclared<S, Part, Typed, Plain> = [keyof PartOf<S, Part>] extends [never] ? Plain : Typed

/** The schema section `Part`, or an empty type if that section is omitted. */
export type PartOf<S, Part> = unknown extends S ? object : Part extends keyof S ? NonNullable<S[Part]> : object

/** The names declared in a schema section, as in `NameIn<Shop, 'keys'>`, or `string` if the section is omitted. */
export type NameIn<S, Part> = IfDeclared<S, Part, Extract<keyof PartOf<S, Part>, string>, string>

/** The type of a name argument, from which the compiler infers `Name`. */
export type NameArgument<S, Part, Name> = IfDeclared<S, Part, Name, string>

/** The type of a name or pattern argument. A pattern must match at least one name in the schema section. */
export type PatternArgument<S, Part, Pattern> = IfDeclared<
  S,
  Part,
  [Matching<PartOf<S, Part>, Pattern>] extends [never] ? NameIn<S, Part> : Pattern,
  string
>

/** The type that the schema declares for a name, or `Plain` if the section is omitted. */
export type ValueIn<S, Part, Name, Plain = unknown> = IfDeclared<
  S,
  Part,
  Name extends keyof PartOf<S, Part> ? PartOf<S, Part>[Name] : PartOf<S, Part>[Name & keyof PartOf<S, Part>],
  Plain
>

/** The union of the types declared for all names that match a pattern, or `Plain` if the section is omitted. */
export type ValueMatching<S, Part, Pattern, Plain = unknown> = ValueIn<
  S,
  Part,
  Matching<PartOf<S, Part>, Pattern>,
  Plain
>

/** The keys of `Names` that match a name or pattern. */
export type Matching<Names, Pattern> = Pattern extends `${string}*${string}`
  ? keyof { [Name in keyof Names as true extends Overlaps<`${Name & string}:`, `${Pattern}:`> ? Name : never]: 0 }
  : Pattern extends keyof Names
    ? Pattern
    : never

/**
 * Evaluates to a union that includes `true` if `Pattern` can match `Name`. Every segment of both arguments must end
 * with a colon. A name segment that ends with `${string}` represents one or more segments.
 */
export type Overlaps<Name, Pattern> = Pattern extends `${infer Wanted}:${infer PatternRest}`
  ? | (Wanted extends '**' ? Overlaps<Name, PatternRest> : false)
    | (Name extends `${infer Segment}:${infer NameRest}`
        ? Wanted extends '**'
          ? Overlaps<NameRest, Pattern>
          : true extends (Wanted extends '*' | Segment ? true : Segment extends Wanted ? true : false)
            ? | Overlaps<NameRest, PatternRest>
              | (`${Segment}:` extends Segment ? Overlaps<`${string}:${NameRest}`, PatternRest> : false)
            : false
        : false)
  : Name extends ''
    ? true
    : false

/** The type yielded by {@link Telepathine.watch}: a union with one member per key. */
export type KnownOf<S, Key> = IfDeclared<
  S,
  'keys',
  Key extends unknown ? Known<ValueIn<S, 'keys', Key>, Key & string> : never,
  Known
>

/** The type yielded by {@link Telepathine.listen}: a union with one member per event. */
export type HeardOf<S, Event> = IfDeclared<
  S,
  'events',
  Event extends unknown ? Heard<ValueIn<S, 'events', Event>, Event & string> : never,
  Heard
>

/** An argument list of a value followed by `Rest`. The value is optional if its type allows `undefined`. */
export type ValueArguments<Value, Rest extends unknown[]> = undefined extends Value
  ? [value?: Value, ...Rest]
  : [value: Value, ...Rest]

/**
 * An unsubscribe function. If you declare it with `using`, it is called at the end of the block. Without a schema, it
 * is typed as a plain function, so that you can assign other functions to the same variable.
 */
export type Off<S = object> = IfSchema<S, (() => void) & Disposable, () => void>
