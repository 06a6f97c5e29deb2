import {
  describeValue,
  describePossibleSecret,
  redactAndTruncate,
  redactedError,
  invalidArgument,
} from './arguments.js'
import type { TelepathineError } from './errors.js'
import { warnOnce } from './warnings.js'

/** An options type with all defaults filled in. */
export type WithDefaults<T> = { [Name in keyof T]-?: Exclude<T[Name], undefined> }

/** Returns a copy without the options that are `undefined`, which are treated as omitted. */
export function omitUndefined<T extends object>(options: T): Partial<WithDefaults<T>> {
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) as Partial<
    WithDefaults<T>
  >
}

/** Configuration for an {@link OptionReader}. */
export interface OptionReaderConfig {
  /** Where the options came from, such as `package.json`. It is used as a prefix in error messages. */
  readonly source?: string
  /** The path of a nested options object, such as `http`, for use in messages. */
  readonly path?: string
  /**
   * The name of the method that takes these options, such as `stop()`. If set, unknown options cause a warning instead
   * of an error. Set it if an earlier release ignored unknown options there, so that existing applications don't break.
   */
  readonly warnsIn?: string
  /** Whether to reject an array, even an empty one. */
  readonly rejectsArrays?: boolean
  /** Converts an alternative spelling of an option name to the declared one. */
  readonly normalizeName?: (name: string) => string
}

/** Validates and normalizes the names in an options object. The functions below validate the values. */
export class OptionReader<T extends object> {
  readonly #names: readonly string[]
  readonly #config: OptionReaderConfig

  constructor(names: readonly (keyof T & string)[], config: OptionReaderConfig = {}) {
    this.#names = names
    this.#config = config
  }

  /**
   * Returns the options under their declared names, treating the suffixes `Ms` and `MS` as equivalent. If all names are
   * already the declared ones, it returns the same object without allocating.
   *
   * @throws TelepathineError `ERR_OPTION` for a non-object, an unknown name, or two spellings of a name with different
   *   values
   */
  read(options: unknown): T {
    if (typeof options !== 'object' || options === null || (this.#config.rejectsArrays && Array.isArray(options))) {
      return this.#handleNonObject(options)
    }
    for (const name in options) {
      if (!this.#names.includes(name)) return this.#normalizeNames(options as Record<string, unknown>)
    }
    return options as T
  }

  #handleNonObject(options: unknown): T {
    const { path, warnsIn } = this.#config
    const name = path === undefined ? 'options' : `option ${path}`
    if (warnsIn === undefined || options === null) {
      throw this.#optionError(`${name} must be an object, got ${describePossibleSecret(options)}`)
    }
    // Ignore a signal name without a warning. It is passed when a method such as `stop` is used directly as a signal
    // listener.
    if (typeof options === 'string' && /^SIG[A-Z]/.test(options)) return {} as T
    warnOnce(warnsIn, `${name} of ${warnsIn} must be an object, got ${describePossibleSecret(options)}; it is ignored`)
    return {} as T
  }

  #normalizeNames(options: Record<string, unknown>): T {
    const found: Record<string, unknown> = {}
    for (const name of this.#names) if (options[name] !== undefined) found[name] = options[name]
    for (const given in options) {
      if (this.#names.includes(given)) continue
      const spelling = this.#config.normalizeName?.(given) ?? given
      const name = this.#names.find((known) => normalizeUnitSuffix(known) === normalizeUnitSuffix(spelling))
      if (name === undefined) {
        if (Object.hasOwn(options, given)) this.#handleUnknown(given, spelling)
      } else if (found[name] === undefined) {
        if (options[given] !== undefined) found[name] = options[given]
      } else if (options[given] !== undefined && !isSameOptionValue(found[name], options[given])) {
        const values = `${describeValue(found[name])} and ${describeValue(options[given])} as ${given}`
        throw this.#optionError(`option ${this.#qualifiedName(name)} was specified twice, got ${values}`)
      }
    }
    return found as T
  }

  #handleUnknown(given: string, spelling: string): void {
    const name = this.#qualifiedName(redactAndTruncate(given, maxNameLength))
    const known = closestName(spelling, this.#names)
    const hint = isLikelyMisspelling(spelling, known)
      ? `the nearest known is ${this.#qualifiedName(known)}`
      : `known are ${this.#names.join(', ')}`
    const { warnsIn } = this.#config
    if (warnsIn === undefined) throw this.#optionError(`unknown option ${name}: ${hint}`)
    warnOnce(`${warnsIn} ${name}`, `${warnsIn} ignores the unknown option ${name}: ${hint}`)
  }

  #optionError(message: string): TelepathineError {
    const { source } = this.#config
    return redactedError('ERR_OPTION', source === undefined ? message : `${source}: ${message}`)
  }

  #qualifiedName(name: string): string {
    return this.#config.path === undefined ? name : `${this.#config.path}.${name}`
  }
}

const maxNameLength = 100

/** @throws TelepathineError `ERR_OPTION` */
export function checkNumber(name: string, value: unknown, min: number, max: number): number {
  if (typeof value === 'number' && value >= min && value <= max) return value
  throw invalidArgument(name, value, `a number from ${min} to ${max}`)
}

/** @throws TelepathineError `ERR_OPTION` */
export function checkInteger(name: string, value: unknown, min: number, max: number): number {
  if (typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max) return value
  throw invalidArgument(name, value, `an integer from ${min} to ${max}`)
}

/** @throws TelepathineError `ERR_OPTION` */
export function checkFlag(name: string, value: unknown): boolean {
  if (typeof value === 'boolean') return value
  throw invalidArgument(name, value, 'true or false')
}

/** @throws TelepathineError `ERR_OPTION` */
export function checkString(name: string, value: unknown, maxLength = 4_096): string {
  if (typeof value === 'string' && value.length > 0 && value.length <= maxLength) return value
  throw invalidArgument(name, value, `a string of 1 to ${maxLength} characters`)
}

/**
 * Validates an array of strings, and returns a copy.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkStringArray(name: string, value: unknown): readonly string[] {
  if (!Array.isArray(value)) throw invalidArgument(name, value, 'an array of strings')
  const at = value.findIndex((item) => typeof item !== 'string')
  if (at >= 0) throw invalidArgument(`${name}[${at}]`, value[at], 'a string')
  return [...(value as string[])]
}

/** @throws TelepathineError `ERR_OPTION` */
export function checkChoice<C extends string>(name: string, value: unknown, choices: readonly C[]): C {
  if (choices.includes(value as C)) return value as C
  throw invalidArgument(name, value, choices.join(', '))
}

/** @throws TelepathineError `ERR_OPTION` */
export function checkSignal(signal: unknown): AbortSignal | undefined {
  if (signal === undefined || signal instanceof AbortSignal) return signal
  throw invalidArgument('signal', signal, 'an AbortSignal')
}

function normalizeUnitSuffix(name: string): string {
  return name.replace(/Ms$/, 'MS')
}

function isSameOptionValue(a: unknown, b: unknown): boolean {
  if (!Array.isArray(a) || !Array.isArray(b)) return a === b
  return a.length === b.length && a.every((item, i) => item === b[i])
}

/** Returns the known name that is most similar to the given one. */
export function closestName(given: string, names: readonly string[]): string {
  // Truncate the name, because it may come from the network and the cost of the edit distance grows with its length.
  const name = given.slice(0, maxNameLength)
  return names.reduce((best, other) => (editDistance(name, other) < editDistance(name, best) ? other : best))
}

/**
 * Whether `given` is close enough to be a misspelling of `known`. If it isn't, suggesting `known` would be misleading.
 */
function isLikelyMisspelling(given: string, known: string): boolean {
  const [a, b] = [given.slice(0, maxNameLength).toLowerCase(), known.toLowerCase()]
  return a.includes(b) || b.includes(a) || editDistance(a, b) * 2 <= Math.max(a.length, b.length)
}

/** Returns the case-insensitive Levenshtein distance between two strings. */
function editDistance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, j) => j)
  for (let i = 1; i <= a.length; i++) {
    const above = row
    row = [i]
    for (let j = 1; j <= b.length; j++) {
      const same = a[i - 1]?.toLowerCase() === b[j - 1]?.toLowerCase()
      row[j] = Math.min((above[j - 1] ?? 0) + (same ? 0 : 1), (above[j] ?? 0) + 1, (row[j - 1] ?? 0) + 1)
    }
  }
  return row[b.length] ?? 0
}
