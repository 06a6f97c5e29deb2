/** Parses what users type into forms. Each function throws an error that says what to type instead. */
import { numberLiterals } from '../../common/pure/json-numbers.js'
import { intervalUnits } from './format.js'

const ttlPartPattern = /(\d+(?:\.\d+)?)\s*([a-z]+)\s*/gy
/** Maximum TTL, which is 100 years. */
const maxTtlMs = 36_500 * 86_400_000

/** Returns the text of a required field. */
export function requireText(text: string, what: string): string {
  if (text === '') throw new Error(`Enter ${what}.`)
  return text
}

/** Converts JSON or plain text to JSON text. Rejects malformed JSON, and numbers that would be rounded. */
export function toJSONText(text: string): string {
  try {
    JSON.parse(text)
  } catch {
    if (!/^\s*["[{]/.test(text)) return JSON.stringify(text)
    throw new Error('This is not valid JSON. To use it as text, write it as a JSON string, in double quotes.')
  }
  for (const literal of numberLiterals(text)) {
    if (significantDigits(literal) === significantDigits(String(Number(literal)))) continue
    throw new Error(
      `The number ${literal} would become ${Number(literal)}. To use it as text, put it in double quotes.`,
    )
  }
  return text
}

function significantDigits(literal: string): string {
  return literal
    .replace(/e.*/i, '')
    .replaceAll(/[-.]/g, '')
    .replaceAll(/^0+|0+$/g, '')
}

/** Parses a TTL in seconds, or with units, such as `1 h 30 min`. Returns milliseconds, or undefined for none. */
export function parseTtl(input: string): number | undefined {
  const text = input.trim()
  if (text === '' || text === 'none') return undefined
  const withUnits = /^[\d.]+$/.test(text) ? `${text} s` : text
  let [ms, length] = [0, 0]
  for (const [part, amount, unit] of withUnits.matchAll(ttlPartPattern)) {
    ms += Number(amount) * (intervalUnits.find(([name]) => name === unit)?.[1] ?? NaN)
    length += part.length
  }
  if (length === withUnits.length && ms >= 1 && ms <= maxTtlMs) return Math.round(ms)
  const rule = 'a positive duration of at most 100 years, such as 90, 1.5 s, 5 min, 2 h or 7 d'
  throw new Error(`The TTL must be ${rule}, got ${JSON.stringify(text)}. If the key should never expire, enter none.`)
}
