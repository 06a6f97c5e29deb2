/** Detects variables that their author expected a shell, Kubernetes or a template engine to expand. */

/**
 * Matches `${KEY}`, `${KEY:-default}`, `$(KEY)` or `$MY_KEY` anywhere. The name must have one letter case, so that a
 * random password matches only a few times in a million.
 */
const variablePattern =
  /\$\{(?:[A-Z][A-Z\d_]{2,}|[a-z][a-z_]{2,})(?:[:?-][^{}]{0,200})?\}|\$\([A-Z][A-Z\d_]{2,}\)|\$[A-Z]{2,}_[A-Z]{2,}/

/** These forms can occur by chance inside a password, so they must make up the whole value or segment. */
const wholeForm = [
  /\$\{[\w.:-]+\}|\$\([\w ./-]+\)|\$?\{\{[\w .|-]+\}\}/,
  /\$[A-Z_]{2,}\d?|\$[A-Za-z][A-Za-z\d]*(?:_[A-Z][A-Z\d]*|_[a-z]+){1,100}|\$env:\w+|%[A-Z][A-Z\d_]{2,}%/,
]
  .map(({ source }) => source)
  .join('|')
const segmentPattern = new RegExp(String.raw`(?<![^\\/:@=,.-])(?:${wholeForm})(?![^\\/:@=,.-])`)
/** `undefined` and `[object Promise]` come from converting an unset variable or a promise to text. */
const secretPattern = new RegExp(String.raw`^(?:${wholeForm}|<[\w -]+>|undefined|\[object \w+\])$`)

/** The end of the error message for a setting that contains a placeholder. It omits the value, which can be secret. */
export const placeholderMistake =
  'contains a placeholder or an unset variable, which is not expanded: replace it with the actual value'

/** Whether a path, URL or name contains a placeholder. */
export function hasPlaceholder(text: string): boolean {
  return variablePattern.test(text) || segmentPattern.test(text)
}

/** Whether a key or token is or contains a placeholder. Unlike a path, it has no segments. */
export function isPlaceholderSecret(text: string): boolean {
  return variablePattern.test(text) || secretPattern.test(text)
}
