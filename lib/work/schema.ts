import type { IfDeclared, IfSchema, NameIn, PartOf, Unchecked, ValueArguments, ValueIn } from '../peer/schema.js'
import type { TelepathineError } from '../common/errors.js'
import type { Call, Handler, ResultError, ServeOptions } from './types.js'

/** A string that identifies a job. At compile time, it also carries the job's result type. */
export type Token<Result = unknown> = string & {
  /** Carries the result type. It exists only at compile time. */
  readonly '~result'?: Result
}

/** The input type of a service or job. Falls back to `Plain` if the schema omits the section `Part`. */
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

/** The awaited return type of a service or job. */
export type ReturnOf<S, Part, Name> =
  NonNullable<ValueIn<S, Part, Name>> extends (...input: never) => infer Returned ? Awaited<Returned> : never

/** The result type of a service or job. A stream's result is one of its values, or `undefined` if it has none. */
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

/**
 * The type of the values that `stream` yields for a service. For a non-streaming service, that is its result, plus any
 * progress values if the name is also declared as a job.
 */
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

/** The input and options arguments for a call or job. */
export type CallArguments<S, Part, Name, Options> = IfDeclared<
  S,
  Part,
  ValueArguments<InputOf<S, Part, Name>, [options?: Options | undefined]>,
  [input?: unknown, options?: Options | undefined]
>

/** The type of the errors in results. They always have a `code`, but the type guarantees it only with a schema. */
export type ErrorOf<S> = IfSchema<S, TelepathineError, ResultError>

/** The names of all services and jobs, or `string` if the schema declares no services. */
export type ServedName<S> = NameIn<S, 'services'> | IfDeclared<S, 'jobs', NameIn<S, 'jobs'>, never>

/** The schema section that declares a name: `services`, `jobs`, or `none` if neither does. */
export type ServedPart<S, Name> = Name extends keyof PartOf<S, 'services'>
  ? 'services'
  : Name extends keyof PartOf<S, 'jobs'>
    ? 'jobs'
    : 'none'

/** Evaluates to `Typed` if the schema declares services or jobs, and to `Plain` otherwise. */
export type IfServed<S, Typed, Plain> = IfDeclared<S, 'services', Typed, IfDeclared<S, 'jobs', Typed, Plain>>

/**
 * The name argument to {@link Dispatcher.serve}. Any name is allowed if the schema omits the relevant section, which is
 * `jobs` with the `durable` option and `services` otherwise.
 */
export type ServeName<S, Name, Durable> = IfServed<
  S,
  Name extends DeclaredName<S>
    ? Name
    : IfDeclared<S, [Durable] extends [true] ? 'jobs' : 'services', DeclaredName<S>, Name>,
  string
>

/** The service and job names declared in the schema. */
export type DeclaredName<S> = Extract<keyof PartOf<S, 'services'> | keyof PartOf<S, 'jobs'>, string>

/** The return type of a streaming handler. A returned value, including a generator's, is the stream's last value. */
export type Streamed<Value> =
  | {
      /** Starts the stream. */
      [Symbol.asyncIterator](): AsyncIterator<Value, Value | void>
    }
  | Value
  | void

/**
 * The handler type for a service or job. `call.emit` accepts the values that `stream` yields, or any progress value for
 * a job. Because the last progress value replaces an `undefined` result, a job with an optional result can emit only
 * values of its result type.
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

/** The options for {@link Dispatcher.serve}, typed so that the validator's output matches the handler's input. */
export type ServeOptionsOf<S, Name, Input, Durable> = IfServed<
  S,
  ServeOptions<InputOf<S, ServedPart<S, Name>, Name, Input>> & {
    /** Whether the handler also processes queued jobs. See {@link ServeOptions.durable}. */
    durable?: Durable | undefined
  },
  ServeOptions<unknown extends Input ? Unchecked : Input>
>

/** The arguments to `serve` after the handler. Jobs require `durable`, or their handler would never run. */
export type ServeArguments<S, Name, Options> = IfDeclared<
  S,
  'jobs',
  ServedPart<S, Name> extends 'jobs'
    ? [
        options: {
          /** Whether the handler also processes queued jobs. See {@link ServeOptions.durable}. */
          durable: boolean
        } & Options,
      ]
    : [options?: Options | undefined],
  [options?: Options | undefined]
>

/**
 * The type of the function that withdraws a service. With a schema, it is also typed as disposable: `await using` calls
 * it and waits for it to finish, whereas `using` doesn't wait.
 */
export type AsyncOff<S, End> = IfSchema<S, End & AsyncDisposable & Disposable, End>
