import { invalidArgument } from '../common/arguments.js'
import { checkChoice, checkFlag } from '../common/options.js'
import type { Clock } from '../common/time/clock.js'
import { checkTimestamp } from '../common/time/times.js'

/** A query parameter or request header. Routes declare these for both validation and the OpenAPI document. */
export interface Parameter<T = unknown> {
  readonly name: string
  /** A JSON Schema. A query parameter can only be repeated if its type is `array`. */
  readonly schema: { readonly type: string; readonly [keyword: string]: unknown }
  /**
   * @param previous the result for the previous occurrence, if the parameter is repeated
   * @throws TelepathineError if the value is invalid
   */
  parse(text: string, previous?: T): T
}

/** Declares a parameter that accepts any text, because its syntax is checked elsewhere or belongs to a standard. */
export function rawParameter(name: string): Parameter<string> {
  return { name, schema: { type: 'string' }, parse: (text) => text }
}

/** Declares a parameter that must not be empty, which usually means that a shell variable was unset. */
export function stringParameter(name: string): Parameter<string> {
  return {
    name,
    schema: { type: 'string', minLength: 1 },
    parse(text) {
      if (text === '') throw invalidArgument(name, text, 'omitted or non-empty')
      return text
    },
  }
}

/** Declares a parameter that is `true` or `false`, in any letter case. */
export function booleanParameter(name: string): Parameter<boolean> {
  return {
    name,
    schema: { type: 'boolean' },
    parse: (text) => checkFlag(name, /^(true|false)$/i.test(text) ? text.toLowerCase() === 'true' : text),
  }
}

export function choiceParameter<const Choice extends string>(
  name: string,
  choices: readonly Choice[],
): Parameter<Choice> {
  return { name, schema: { type: 'string', enum: choices }, parse: (text) => checkChoice(name, text, choices) }
}

export function integerParameter(name: string, min: number, max: number, what = 'an integer'): Parameter<number> {
  return {
    name,
    schema: { type: 'integer', minimum: min, maximum: max },
    parse(text) {
      const value = /^\d+$/.test(text) ? Number(text) : NaN
      if (value >= min && value <= max) return value
      throw invalidArgument(name, text, `${what} from ${min} to ${max}`)
    },
  }
}

export function durationParameter(name: string, minMs: number, maxMs: number): Parameter<number> {
  return integerParameter(name, minMs, maxMs, 'a duration in whole milliseconds')
}

/** Declares a parameter that is a Unix time in milliseconds. */
export function timestampParameter(name: string, clock: Clock): Parameter<number> {
  return {
    name,
    schema: { type: 'number' },
    parse(text) {
      const isNumber = text.trim() !== '' && Number.isFinite(Number(text))
      return checkTimestamp(name, isNumber ? Number(text) : text, clock.wall(), 'ERR_VALUE')
    },
  }
}
