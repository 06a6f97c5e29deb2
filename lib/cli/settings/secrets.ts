import { trimAndUnquote } from '../../common/disk/text-files.js'
import { redactValue, registerSecretsInHost, registerSecret, minSecretLength } from '../../common/secrets.js'
import { type Setting, extractStrings } from './setting.js'

/**
 * Registers potentially secret arguments for redaction in errors and warnings, even if a typo has put them in the wrong
 * position.
 */
export function registerArguments(args: readonly string[]): void {
  for (const name of ['TELEPATHINE_NETWORK', 'TELEPATHINE_TOKEN']) registerCredential(process.env[name] ?? '')
  let isKey = false
  for (const [i, argument] of args.entries()) {
    // Also treat key-like arguments after a network key as secret. In `--network KEY1 KEY2`, KEY2 is parsed as a seed
    // and could appear in an error.
    isKey = args[i - 1] === '--network' || (isKey && /^[^.:/]{16,}$/.test(argument))
    const isCredential = (isKey || args[i - 1] === '--token') && !/^--[a-z]/.test(argument)
    if (isCredential) registerCredential(argument)
    else registerPossibleSecret(argument)
  }
}

/** Registers a potentially secret value from the environment or a config file for redaction. */
export function registerSetting({ name, value }: Pick<Setting, 'name' | 'value'>): void {
  for (const text of extractStrings(value)) {
    if (name === 'token' || name === 'network') registerCredential(text)
    else registerPossibleSecret(text)
  }
}

function registerCredential(text: string): void {
  const secret = trimAndUnquote(text)
  if (secret.length >= minSecretLength.token) registerSecret(secret)
}

function registerPossibleSecret(text: string): void {
  const shown = toRedactedString(text)
  if (shown === text) return
  registerSecret(text, shown)
  registerSecretsInHost(text)
  // For `--name=value`, Commander only passes on the value, so register that separately.
  const [, value] = /^--[\w-]+=(.+)$/s.exec(text) ?? []
  if (value !== undefined && toRedactedString(value) !== value) registerSecret(value, toRedactedString(value))
}

function toRedactedString(text: string): string {
  if (text.length < minSecretLength.token) return text
  // Redact anything that looks like JSON, even if the shell has stripped its quotes. A key name such as `{user:1}:cart`
  // doesn't match.
  if (/^\s*(\{(?![\w:.-]*\}[\w:.-]).*:|\[\s*["'{])/s.test(text)) return `${text.trimStart().charAt(0)}…`
  const [, scheme] = /^(\w+:\/\/).*[@=]/s.exec(text) ?? []
  if (scheme !== undefined) return `${scheme}…`
  const redacted = redactValue(text)
  const [, name, value = ''] = /^([\w.-]+=)(.*)$/s.exec(redacted) ?? []
  return value.length >= minSecretLength.token ? `${name}…` : redacted
}
