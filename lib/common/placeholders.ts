/**
 * Matches `${KEY}`, `${KEY:-default}`, `$(KEY)`, `$(cat file)`, `{{ .Values.key }}` or `$MY_KEY` anywhere in a string.
 */
const placeholderPattern =
  /\$\{[A-Za-z_][\w.]*(?:[:?-][^{}]*)?\}|\$\([A-Za-z_][\w ./-]+\)|\{\{[\w .|-]+\}\}|\$[A-Z]{2,}_[A-Z]{2,}/
/**
 * Matches an unexpanded variable such as `$KEY` or `%KEY%`. It must make up the whole value or segment, because these
 * forms can occur by chance inside a password.
 */
const bareVariablePattern = /^(?:\$[A-Z_]{2,}\d?|\$[A-Za-z][A-Za-z\d]*(?:_[A-Z]+|_[a-z]+)+|%[A-Z][A-Z\d_]{2,}%)$/

/** The end of the error message for a setting that contains a placeholder. It omits the value, which can be secret. */
export const placeholderMistake = 'contains a placeholder, which is not expanded: replace it with the actual value'

/** Whether a path, URL or name contains a variable that its author expected to be expanded. */
export function hasPlaceholder(text: string): boolean {
  return placeholderPattern.test(text) || text.split(/[\\/:@=,.-]/).some((segment) => bareVariablePattern.test(segment))
}

/** Like {@link hasPlaceholder}, for a key or token, which has no segments. */
export function isPlaceholderSecret(text: string): boolean {
  // `undefined` and `[object Promise]` come from converting an unset variable or a promise to text.
  return placeholderPattern.test(text) || bareVariablePattern.test(text) || /^(undefined|\[object \w+])$/.test(text)
}
