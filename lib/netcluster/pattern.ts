import { isRegExp } from 'node:util/types'
import { RE2JS } from 're2js'
import { invalidArgument } from '../common/arguments.js'

/**
 * Tests an event or channel name against a regular expression. RE2 matches in linear time, so no pattern can stall the
 * process, but it doesn't support lookahead or backreferences.
 */
export type Matcher = (name: string) => boolean

/** Maximum length of a pattern, in characters. */
const maxPatternLength = 256
/** Maximum size of a compiled pattern, in RE2 instructions. This bounds the matching cost per character. */
const maxProgramSize = 1_000

/**
 * Creates the matcher for a listener's pattern. A string must match the entire name. A `RegExp` comes from the
 * application's own code, so it keeps its usual semantics and runs on the native engine.
 * @throws TelepathineError `ERR_KEY`
 */
export function eventMatcher(pattern: unknown): Matcher {
  if (!isRegExp(pattern)) return fullMatcher(pattern)
  // Unlike `test`, `search` does not depend on `lastIndex`.
  return (name) => name.search(pattern) >= 0
}

/**
 * Creates a matcher that requires the pattern to match the entire name.
 * @throws TelepathineError `ERR_KEY`
 */
export function fullMatcher(pattern: unknown): Matcher {
  if (typeof pattern === 'string' && /^[^\\^$.|?*+()[\]{}]+$/.test(pattern)) return (name) => name === pattern
  const compiled = compile(pattern)
  return (name) => compiled.testExact(name)
}

/**
 * Creates a matcher that lets the pattern match any part of the name.
 * @throws TelepathineError `ERR_KEY`
 */
export function partialMatcher(pattern: unknown): Matcher {
  const compiled = compile(pattern)
  return (name) => compiled.test(name)
}

/** Returns the requirement that a pattern violates, or undefined if it is valid. */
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
