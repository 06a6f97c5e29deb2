import { invalidArgument } from '../common/arguments.js'
import { HTTPError } from './errors.js'
import type { Exchange } from './exchange.js'
import type { Parameter } from './parameters.js'

/**
 * The headers of a conditional write. Their syntax is checked because a malformed `If-None-Match` matches nothing, so
 * the write would be unconditional.
 */
export const writeConditions = ['If-Match', 'If-None-Match'].map((name): Parameter<string> => ({
  name,
  schema: { type: 'string' },
  parse(text) {
    if (text === '*' || text.split(',').every((tag) => /^(W\/)?"[^"*]*"$/.test(tag.trim()))) return text
    throw invalidArgument(name, text, 'a bare *, or ETags as received, including their own double quotes')
  },
}))

/**
 * Whether an `If-Match` or `If-None-Match` list (RFC 9110, 13.1) matches a resource's ETag. `tag` is undefined if the
 * resource doesn't exist, in which case nothing matches.
 */
function matchesETag(list: string, tag: string | undefined): boolean {
  if (tag === undefined) return false
  return list.trim() === '*' || list.split(',').some((each) => each.trim().replace(/^W\//, '') === tag)
}

/**
 * Evaluates `If-Match` and `If-None-Match`. Returns `unchanged` for a GET or HEAD request if the client already has the
 * current version.
 *
 * @param tag the resource's ETag, or undefined if the resource doesn't exist
 * @throws HTTPError 412 if a precondition fails
 */
export function checkConditions(exchange: Exchange, tag: string | undefined): 'unchanged' | undefined {
  const ifMatch = exchange.header('if-match')
  const ifNoneMatch = exchange.header('if-none-match')
  const rule = tag === undefined ? 'the key does not exist' : `the key has the ETag ${tag}`
  if (ifMatch !== undefined && !matchesETag(ifMatch, tag)) {
    throw new HTTPError(412, 'ERR_VALUE', `if-match failed: ${rule}, got ${ifMatch.slice(0, 100)}`)
  }
  if (ifNoneMatch === undefined || !matchesETag(ifNoneMatch, tag)) return undefined
  if (exchange.request.method === 'GET' || exchange.request.method === 'HEAD') return 'unchanged'
  throw new HTTPError(412, 'ERR_VALUE', `if-none-match failed: ${rule}, got ${ifNoneMatch.slice(0, 100)}`)
}
