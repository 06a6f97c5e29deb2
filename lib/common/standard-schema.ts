/**
 * A validator that implements version 1 of [Standard Schema](https://standardschema.dev), such as a Zod, Valibot or
 * ArkType schema.
 *
 * @typeParam Input The type that the validator accepts.
 * @typeParam Output The type that the validator produces.
 */
export interface StandardSchema<Input = unknown, Output = Input> {
  /** The properties common to all Standard Schema validators. */
  readonly '~standard': {
    /** The Standard Schema version. */
    readonly version: 1
    /** Used only for type inference. It is declared before `validate` to keep type mismatch errors short. */
    readonly types?:
      | {
          /** The type that the validator accepts. */
          readonly input: Input
          /** The type that the validator produces. */
          readonly output: Output
        }
      | undefined
    /** Validates a value. */
    readonly validate: (value: unknown) => StandardResult<Output> | Promise<StandardResult<Output>>
  }
}

/** The result of validating with a {@link StandardSchema}: either a valid value or a list of issues. */
export type StandardResult<Output> =
  | {
      /** The validated value. */
      readonly value: Output
      /** Absent when validation succeeds. */
      readonly issues?: undefined
    }
  | {
      /** The validation errors. */
      readonly issues: readonly StandardIssue[]
    }

/** A single validation error. */
export interface StandardIssue {
  /** A description of the error. */
  readonly message: string
  /** The path to the invalid property. */
  readonly path?:
    | readonly (
        | PropertyKey
        | {
            /** The property key for this path segment. */
            readonly key: PropertyKey
          }
      )[]
    | undefined
}

export function isStandardSchema(value: unknown): value is StandardSchema {
  const standard = (value as Partial<StandardSchema> | null | undefined)?.['~standard']
  return standard?.version === 1 && typeof standard.validate === 'function'
}
