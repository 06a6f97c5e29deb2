import { redactedError } from '../../common/arguments.js'
import { checkPath } from '../../common/disk/paths.js'
import { trimAndUnquote } from '../../common/disk/text-files.js'
import { hasPlaceholder, isPlaceholderSecret, placeholderMistake } from '../../common/placeholders.js'
import { minSecretLength } from '../../common/secrets.js'
import { parseFileUrl } from '../../queue/file-url.js'
import { type Setting, extractStrings } from './setting.js'

/**
 * Rejects a value that the library would accept, but that wouldn't do what the user intended. Only paths are quoted,
 * because other values can be secret.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkSettingValue(setting: Setting): void {
  const { label, value, shape } = setting
  if (shape === 'json' && typeof value === 'object' && value !== null) {
    for (const [key, inner] of Object.entries(value)) {
      checkSettingValue({ ...setting, label: `${label}.${key}`, value: inner })
    }
    return
  }
  const texts = extractStrings(value)
  const mistake = findListMistake(setting) ?? texts.map((text) => findTextMistake(setting, text)).find(Boolean)
  if (mistake !== undefined) throw redactedError('ERR_OPTION', `${label} ${mistake}`)
  for (const text of texts) {
    const path = toPath(setting, text)
    if (path !== undefined) checkPath(label, path)
  }
}

function toPath({ name, isDirectory }: Setting, text: string): string | undefined {
  return isDirectory ? text : name === 'queue' ? parseFileUrl(text)?.written : undefined
}

/** Metadata is the user's text, in which `$USD` or `${name}` can be intended. */
function hasBracedVariable(text: string): boolean {
  return /\$[{(][A-Z][A-Z\d_]+[:})]/.test(text)
}

function findListMistake({ name, value, shape }: Setting): string | undefined {
  if (!Array.isArray(value)) return undefined
  if (shape === 'single') return `must be a single value, got a list of ${value.length}: write it without brackets`
  const isKeyless = name === 'network' && value.length === 0
  return isKeyless ? 'is an empty list: add a key from telepathine keygen, or remove the setting' : undefined
}

function findTextMistake(setting: Setting, given: string): string | undefined {
  const { name, shape } = setting
  const text = trimAndUnquote(given)
  const isSecret = name === 'network' || name === 'token'
  const isPlaceholder = isSecret ? isPlaceholderSecret : shape === 'json' ? hasBracedVariable : hasPlaceholder
  // `checkPath` handles a path, because existing data may be stored under the placeholder's name.
  if (toPath(setting, given) === undefined && isPlaceholder(text)) return placeholderMistake
  // Seeds can be comma-separated, and a cluster's first peer can have none.
  if (shape === 'json' || name === 'seed' || name === 'seeds') return undefined
  if (text === '') return 'is empty: fill it in, or remove it'
  if (shape !== 'list' || name === 'deployKey' || !isCommaSeparated(name, text)) return undefined
  return 'is not split at commas: repeat the flag, or use a list such as ["a", "b"] in the config file'
}

/** A network key can itself contain a comma, so each part must look like a whole key. */
function isCommaSeparated(name: string, text: string): boolean {
  const parts = text.split(',')
  const isKey = (part: string): boolean => part.length >= minSecretLength.network && !/[^\w+/="[\]-]/.test(part)
  return parts.length > 1 && (name !== 'network' || parts.every((part) => isKey(part.trim())))
}
