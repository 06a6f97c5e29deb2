import { checkedByCaller, type OptionChecks, OptionReader } from '../common/options.js'
import type { BodySpec } from './routes.js'

/** A JSON request body whose fields are options. */
export interface OptionsBody<T> extends BodySpec {
  /**
   * Checks the field names, and leaves the values to the method that receives them. Unlike {@link OptionReader}, it
   * keeps `null`, which has its own meaning for some fields.
   *
   * @throws TelepathineError `ERR_OPTION` if the body isn't an object or has an unknown field
   */
  read(body: unknown): T
}

/** Declares a body of options, given a JSON Schema for each field. */
export function optionsBody<T extends object>(
  properties: Readonly<Record<keyof T, object>>,
  required: readonly (keyof T)[] = [],
): OptionsBody<T> {
  const fields = Object.keys(properties)
  const reader = new OptionReader(Object.fromEntries(fields.map((name) => [name, checkedByCaller])) as OptionChecks<T>)
  return {
    fields,
    schema: { type: 'object', properties, required, additionalProperties: false },
    read(body) {
      reader.read(body)
      return (body ?? {}) as T
    },
  }
}
