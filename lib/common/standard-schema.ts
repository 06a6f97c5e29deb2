/**
 * A validator by the [Standard Schema](https://standardschema.dev) interface, version 1. Schemas of zod, valibot and
 * ArkType are such validators.
 *
 * @typeParam Input what it accepts
 * @typeParam Output what it makes of that
 */
export interface StandardSchema<Input = unknown, Output = Input> {
  /** The part that all such libraries have in common. */
  readonly '~standard': {
    /** Version of the interface. */
    readonly version: 1
    /** Only for the compiler. It stands before `validate`, which makes the message about a mismatch shorter. */
    readonly types?:
      | {
          /** What it accepts. */
          readonly input: Input
          /** What it returns. */
          readonly output: Output
        }
      | undefined
    /** Checks a value. */
    readonly validate: (value: unknown) => StandardResult<Output> | Promise<StandardResult<Output>>
  }
}

/** What a {@link StandardSchema} finds: a value, or what is wrong. */
export type StandardResult<Output> =
  | {
      /** The valid value. */
      readonly value: Output
      /** Absent. */
      readonly issues?: undefined
    }
  | {
      /** The mistakes. */
      readonly issues: readonly StandardIssue[]
    }

/** One mistake in a value. */
export interface StandardIssue {
  /** What is wrong. */
  readonly message: string
  /** The keys that lead to the mistake. */
  readonly path?:
    | readonly (
        | PropertyKey
        | {
            /** One key. */
            readonly key: PropertyKey
          }
      )[]
    | undefined
}

export function isStandardSchema(value: unknown): value is StandardSchema {
  const standard = (value as Partial<StandardSchema> | null | undefined)?.['~standard']
  return standard?.version === 1 && typeof standard.validate === 'function'
}
