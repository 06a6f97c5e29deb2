import type { Heard, Known } from './types.js'

/**
 * The names and types that a program uses, for `new Telepathine<Shop>(…)`. Only the compiler reads a schema.
 *
 * ```ts
 * interface Shop {
 *   keys: { load: number; [key: `user:${string}`]: User }
 *   events: { order: Order }
 *   services: { price(item: string): number }
 * }
 * ```
 *
 * A part that is left out takes any name and value.
 */
export interface Schema {
  /** The value of each key. */
  keys?: object
  /** The data of each event; `void` for none. */
  events?: object
  /** The values in each shared map. */
  maps?: object
  /** Each service, as a function of its input. A service that streams returns an `AsyncIterable`. */
  services?: object
  /** Each durable job, as a function of its input. */
  jobs?: object
}

/**
 * Stands for a missing schema or input type. A peer with a schema can be passed where one without is taken, and the
 * other way round.
 */
// oxlint-disable-next-line typescript/no-explicit-any -- no other type is assignable in both directions
export type Unchecked = any

// Each signature chooses by the schema alone. Without a schema, the compiler thus reduces it to plain types before it
// sees any argument, and subclasses and mocks need to know nothing of this file.

/** `Typed` with a schema, even an empty one; otherwise `Plain`. */
export type IfSchema<S, Typed, Plain> = [Schema, keyof Schema] extends [S, keyof S] ? Plain : Typed

/** `Typed` if a part of the schema has names; otherwise `Plain`. */
export type IfDeclared<S, Part, Typed, Plain> = [keyof PartOf<S, Part>] extends [never] ? Plain : Typed

/** A part of the schema; empty if it is left out. */
export type PartOf<S, Part> = unknown extends S ? object : Part extends keyof S ? NonNullable<S[Part]> : object

/** The names in a part of the schema, such as `NameIn<Shop, 'keys'>`; any string if the part is left out. */
export type NameIn<S, Part> = IfDeclared<S, Part, Extract<keyof PartOf<S, Part>, string>, string>

/** A name as an argument, from which the compiler infers `Name`. */
export type NameArgument<S, Part, Name> = IfDeclared<S, Part, Name, string>

/** A name or pattern as an argument. A pattern must match some name of the part. */
export type PatternArgument<S, Part, Pattern> = IfDeclared<
  S,
  Part,
  [Matching<PartOf<S, Part>, Pattern>] extends [never] ? NameIn<S, Part> : Pattern,
  string
>

/** The type that the schema has for a name; `Plain` if the part is left out. */
export type ValueIn<S, Part, Name, Plain = unknown> = IfDeclared<
  S,
  Part,
  Name extends keyof PartOf<S, Part> ? PartOf<S, Part>[Name] : PartOf<S, Part>[Name & keyof PartOf<S, Part>],
  Plain
>

/** The types of all names that a pattern matches; `Plain` if the part is left out. */
export type ValueMatching<S, Part, Pattern, Plain = unknown> = ValueIn<
  S,
  Part,
  Matching<PartOf<S, Part>, Pattern>,
  Plain
>

/** The names of an object that a name or pattern matches. */
export type Matching<Names, Pattern> = Pattern extends `${string}*${string}`
  ? keyof { [Name in keyof Names as true extends Overlaps<`${Name & string}:`, `${Pattern}:`> ? Name : never]: 0 }
  : Pattern extends keyof Names
    ? Pattern
    : never

/**
 * Includes `true` if a pattern can match a name. Each segment of both ends with a colon. A segment of the name that
 * ends with `${string}` stands for one segment or more.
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

/** What {@link Telepathine.watch} yields: one case for each key. */
export type KnownOf<S, Key> = IfDeclared<
  S,
  'keys',
  Key extends unknown ? Known<ValueIn<S, 'keys', Key>, Key & string> : never,
  Known
>

/** What {@link Telepathine.listen} yields: one case for each event. */
export type HeardOf<S, Event> = IfDeclared<
  S,
  'events',
  Event extends unknown ? Heard<ValueIn<S, 'events', Event>, Event & string> : never,
  Heard
>

/** A value and the arguments after it. The value may be left out if its type allows `undefined`. */
export type ValueArguments<Value, Rest extends unknown[]> = undefined extends Value
  ? [value?: Value, ...Rest]
  : [value: Value, ...Rest]

/**
 * A function that ends a subscription; `using` calls it at the end of the block. Without a schema its type is a plain
 * function, so that a variable which holds it can take other functions.
 */
export type Off<S = object> = IfSchema<S, (() => void) & Disposable, () => void>
