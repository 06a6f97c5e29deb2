import { isRegExp } from 'node:util/types'
import { RE2JS } from 're2js'
import { invalidArgument } from '../common/arguments.js'

/**
 * Tests an event or channel name against a regular expression. RE2 matches in linear time, so no pattern can stall the
 * process; it supports neither look-ahead nor back references.
 */
export type Matcher = (name: string) => boolean

/** Longest pattern, in characters. */
const maxPatternLength = 256
/** Largest compiled pattern, in RE2 instructions. Bounds the cost of each character of a name. */
const maxProgramSize = 1_000

/**
 * The pattern of a listener. A string must match the whole name. A `RegExp` is the program's own code, and keeps its
 * meaning and its engine.
 * @throws TelepathineError `ERR_KEY`
 */
export function eventMatcher(pattern: unknown): Matcher {
  if (!isRegExp(pattern)) return fullMatcher(pattern)
  // Unlike `test`, `search` does not depend on `lastIndex`.
  return (name) => name.search(pattern) >= 0
}

/**
 * A pattern that must match the whole name.
 * @throws TelepathineError `ERR_KEY`
 */
export function fullMatcher(pattern: unknown): Matcher {
  if (typeof pattern === 'string' && /^[^\\^$.|?*+()[\]{}]+$/.test(pattern)) return (name) => name === pattern
  const compiled = compile(pattern)
  return (name) => compiled.testExact(name)
}

/**
 * A pattern that must match a part of the name.
 * @throws TelepathineError `ERR_KEY`
 */
export function partialMatcher(pattern: unknown): Matcher {
  const compiled = compile(pattern)
  return (name) => compiled.test(name)
}

/** Returns the rule that a pattern violates; undefined if it is valid. */
export function patternError(pattern: unknown): string | undefined {
  const compiled = tryCompile(pattern)
  return typeof compiled === 'string' ? compiled : undefined
}

function compile(pattern: unknown): RE2JS {
  const compiled = tryCompile(pattern)
  if (typeof compiled !== 'string') return compiled
  throw invalidArgument('pattern', pattern, compiled, 'ERR_KEY')
}

function tryCompile(pattern: unknown): RE2JS | string {
  if (typeof pattern !== 'string' || pattern === '' || pattern.length > maxPatternLength) {
    return `a regular expression of 1 to ${maxPatternLength} characters, as a string`
  }
  let compiled: RE2JS
  try {
    compiled = RE2JS.compile(RE2JS.translateRegExp(pattern), RE2JS.DOTALL)
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error)
    return `a regular expression without lookahead or backreferences (${reason})`
  }
  return compiled.programSize() > maxProgramSize ? 'a regular expression with fewer or smaller repetitions' : compiled
}
