import { trimAndUnquote } from '../../common/disk/text-files.js'
import { type Setting, extractStrings } from './setting.js'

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
/** Matches comma-separated network keys. A key can itself contain a comma, so each side must look like a whole key. */
const commaSeparatedKeysPattern = /^[\w+/="[-]{16,}(?:\s*,\s*[\w+/="\]-]{16,})+$/
const homePathPattern = /^(?:file:)?~(?:$|[\w.-]*[\\/])/

/**
 * Returns a warning for each way in which a setting probably won't do what the user intended. The setting's value is
 * never quoted, because it can be secret.
 */
export function findSettingWarnings(setting: Setting): string[] {
  const { label, value, shape } = setting
  if (shape === 'json' && typeof value === 'object' && value !== null) {
    return Object.entries(value).flatMap(([key, inner]: [string, unknown]) =>
      findSettingWarnings({ ...setting, label: `${label}.${key}`, value: inner }),
    )
  }
  const found = [
    findListWarning(setting),
    ...extractStrings(value).flatMap((text) => [...findStringWarnings(setting, text)]),
  ]
  return [...new Set(found)].filter((each) => each !== undefined).map((warning) => `${label} ${warning}`)
}

function findListWarning({ name, value, shape }: Setting): string | undefined {
  if (!Array.isArray(value)) return undefined
  if (value.length === 0 && name === 'network') {
    return 'is an empty list, so it sets no key; add one from telepathine keygen, or remove the setting'
  }
  if (shape !== 'single') return undefined
  if (value.length === 0) return 'is an empty list, so it sets nothing; give it a value, or remove the setting'
  return `takes a single value, got a list of ${value.length}; write one value without brackets`
}

function* findStringWarnings({ name, shape, isPath }: Setting, given: string): Generator<string> {
  const text = trimAndUnquote(given)
  const segments = name === 'network' || name === 'token' ? [text] : text.split(/[\\/:@=,.-]/)
  if (placeholderPattern.test(text) || segments.some((segment) => bareVariablePattern.test(segment))) {
    const wanted = name === 'appEnv' ? 'the plain name of the variable' : 'the actual value'
    yield `contains a placeholder, which is not expanded; replace it with ${wanted}`
  }
  // Skip the remaining checks for JSON values and for seed peers. Seeds can be comma-separated, and the seed list of a
  // cluster's first peer can be empty.
  if (shape === 'json' || name === 'seed') return
  if (text === '') yield 'has an empty value; fill it in, or remove it'
  if (isPath && homePathPattern.test(text)) yield 'starts with ~, which is not expanded; use an absolute path'
  if (name === 'appEnv' && text.includes('=')) {
    yield "takes variable names, not NAME=value; set the variable in the peer's environment, and list only its name"
  } else if (shape === 'list' && looksLikeList(name, text)) {
    yield 'is not split at commas or spaces; use a list such as ["a", "b"] in the config file'
  }
}

function looksLikeList(name: string, text: string): boolean {
  if (name === 'network') return commaSeparatedKeysPattern.test(text)
  return name === 'appEnv' ? /[,;\s]/.test(text) : text.includes(',')
}
