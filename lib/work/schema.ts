import type { IfDeclared, IfSchema, NameIn, PartOf, Unchecked, ValueArguments, ValueIn } from '../peer/schema.js'
import type { TelepathineError } from '../common/errors.js'
import type { Call, Handler, ResultError, ServeOptions } from './types.js'

/** The token of a job. It is a string; the compiler also knows the type of the job's result. */
export type Token<Result = unknown> = string & {
  /** Only for the compiler. */
  readonly '~result'?: Result
}

/** The input of a service or job; `Plain` if its part of the schema is left out. */
export type InputOf<S, Part, Name, Plain = unknown> = IfDeclared<
  S,
  Part,
  NonNullable<ValueIn<S, Part, Name>> extends (...input: infer Input) => unknown
    ? Input extends []
      ? undefined
      : Input[0]
    : never,
  Plain
>

/** What the function of a service or job returns, without the promise. */
export type ReturnOf<S, Part, Name> =
  NonNullable<ValueIn<S, Part, Name>> extends (...input: never) => infer Returned ? Awaited<Returned> : never

/** The result of a service or job. Of a stream it is the last value, and undefined without any. */
export type ResultOf<S, Part, Name, Plain = unknown> = IfDeclared<
  S,
  Part,
  ReturnOf<S, Part, Name> extends infer Returned
    ? Returned extends AsyncIterable<infer Value>
      ? Value | undefined
      : Returned
    : never,
  Plain
>

/** The values that a service streams. One that does not stream sends its result, and as a job any progress. */
export type ChunkOf<S, Name, Plain = unknown> = IfDeclared<
  S,
  'services',
  ReturnOf<S, 'services', Name> extends infer Returned
    ? Returned extends AsyncIterable<infer Value>
      ? Value
      : Name extends keyof PartOf<S, 'jobs'>
        ? unknown
        : Returned
    : never,
  Plain
>

/** The input and options of a call or job. */
export type CallArguments<S, Part, Name, Options> = IfDeclared<
  S,
  Part,
  ValueArguments<InputOf<S, Part, Name>, [options?: Options | undefined]>,
  [input?: unknown, options?: Options | undefined]
>

/** The errors in results. With a schema, their type promises the code that they always have. */
export type ErrorOf<S> = IfSchema<S, TelepathineError, ResultError>

/** The names of all services and jobs; any string if the schema has no services. */
export type ServedName<S> = NameIn<S, 'services'> | IfDeclared<S, 'jobs', NameIn<S, 'jobs'>, never>

/** The part of the schema that declares a served name; `none` if neither does. */
export type ServedPart<S, Name> = Name extends keyof PartOf<S, 'services'>
  ? 'services'
  : Name extends keyof PartOf<S, 'jobs'>
    ? 'jobs'
    : 'none'

/** `Typed` if the schema has services or jobs; otherwise `Plain`. */
export type IfServed<S, Typed, Plain> = IfDeclared<S, 'services', Typed, IfDeclared<S, 'jobs', Typed, Plain>>

/** The name for {@link Dispatcher.serve}. Any name will do if its part is left out: `jobs` with `durable`. */
export type ServeName<S, Name, Durable> = IfServed<
  S,
  Name extends DeclaredName<S>
    ? Name
    : IfDeclared<S, [Durable] extends [true] ? 'jobs' : 'services', DeclaredName<S>, Name>,
  string
>

/** The names that the schema has for services and jobs. */
export type DeclaredName<S> = Extract<keyof PartOf<S, 'services'> | keyof PartOf<S, 'jobs'>, string>

/** What the handler of a stream returns. A return value, also that of a generator, is the stream's last value. */
export type Streamed<Value> =
  | {
      /** Starts the stream. */
      [Symbol.asyncIterator](): AsyncIterator<Value, Value | void>
    }
  | Value
  | void

/**
 * The handler of a name. `call.emit` takes the values that `stream` yields, or any progress of a job. The last progress
 * replaces a result of undefined, so a job with an optional result emits only values of that type.
 */
export type ServeHandler<S, Name, Input> = IfServed<
  S,
  ServedPart<S, Name> extends infer Part extends 'services' | 'jobs'
    ? ReturnOf<S, Part, Name> extends infer Returned
      ? [Returned] extends [AsyncIterable<infer Value>]
        ? (input: InputOf<S, Part, Name>, call: Call<Value>) => Streamed<Value> | PromiseLike<Streamed<Value>>
        : (
            input: InputOf<S, Part, Name>,
            call: Call<
              Name extends keyof PartOf<S, 'jobs'>
                ? [Returned] extends [void]
                  ? unknown
                  : undefined extends Returned
                    ? Returned
                    : unknown
                : Returned
            >,
          ) => Returned | PromiseLike<Returned>
      : never
    : Handler<Input>,
  Handler<Input>
>

/** The options for {@link Dispatcher.serve}, with a validator whose output suits the handler. */
export type ServeOptionsOf<S, Name, Input, Durable> = IfServed<
  S,
  ServeOptions<InputOf<S, ServedPart<S, Name>, Name, Input>> & {
    /** See {@link ServeOptions.durable}. */
    durable?: Durable | undefined
  },
  ServeOptions<unknown extends Input ? Unchecked : Input>
>

/** The arguments after the handler. A job needs `durable`, as its handler would otherwise never run. */
export type ServeArguments<S, Name, Options> = IfDeclared<
  S,
  'jobs',
  ServedPart<S, Name> extends 'jobs'
    ? [
        options: {
          /** See {@link ServeOptions.durable}. */
          durable: boolean
        } & Options,
      ]
    : [options?: Options | undefined],
  [options?: Options | undefined]
>

/** A function that ends a service. `await using` calls it and waits; `using` does not wait. Both need a schema. */
export type AsyncOff<S, End> = IfSchema<S, End & AsyncDisposable & Disposable, End>
