import { describeValue, redactedError } from '../common/arguments.js'

/**
 * Rejects the query parameters of a queue URL that its engine would ignore or misread. Values are never quoted, because
 * they can be secret.
 *
 * @param known the pattern of each parameter's value, and its description
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkUrlParameters(
  query: string,
  known: Readonly<Record<string, readonly [pattern: RegExp, rule: string]>>,
): void {
  for (const [name, value] of new URLSearchParams(query)) {
    const [pattern, rule] = (Object.hasOwn(known, name) ? known[name] : undefined) ?? []
    if (pattern?.test(value) === true) continue
    if (pattern !== undefined) throw redactedError('ERR_OPTION', `queue url parameter ${name} must be ${rule}`)
    // If an `@` follows, the query is probably the rest of a password that contains a `?`.
    const problem = query.includes('@')
      ? 'has a ? before its @: encode the password with encodeURIComponent()'
      : `has the unknown parameter ${describeValue(name)}: known parameters are ${Object.keys(known).join(', ')}`
    throw redactedError('ERR_OPTION', `queue url ${problem}`)
  }
}
