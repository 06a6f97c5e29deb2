import { sep } from 'node:path'
import { InvalidArgumentError, Option } from 'commander'
import { redactAndTruncate, redactedError } from '../../common/arguments.js'
import { isRoundedInteger, numberLiterals } from '../../common/pure/json-numbers.js'
import { redactAddress, registerSecret } from '../../common/secrets.js'

/** HTTP address of a peer. */
export interface PeerAddress {
  /** The address as `host:port`, for use in messages. */
  readonly name: string
  readonly host: string
  readonly port: number
  /** The path prefix of the peer's routes, such as `/cluster`. By default, there is no prefix. */
  readonly path?: string
}

/** Parses `host:port`, `:port` (this machine) or `[v6]:port`. */
export function parsePeerAddress(text: string): PeerAddress {
  const [, v6, host, digits] = /^(?:\[([^[\]]+)\]|([^:[\]]*)):(\d{1,5})$/.exec(text) ?? []
  const port = Number(digits)
  if (digits === undefined || port > 65_535) {
    // Commander includes the argument in its error message, so redact any credentials.
    if (text.includes('@')) registerSecret(text, redactAddress(text))
    throw new InvalidArgumentError('It must be host:port, :port or [v6]:port.')
  }
  const name = host === '' ? `127.0.0.1:${port}` : text
  return { name, host: v6 ?? (host || '127.0.0.1'), port }
}

/** Parses a peer's address with an optional route prefix, such as `host:port/cluster`. */
export function parseAddressWithPath(text: string): PeerAddress {
  const [, hostAndPort = '', path = ''] = /^([^/]*)(.*?)\/?$/.exec(text) ?? []
  return { ...parsePeerAddress(hostAndPort), ...(path !== '' && { path }) }
}

/**
 * Parses a string as JSON, or returns it unchanged if it isn't valid JSON.
 *
 * @throws TelepathineError `ERR_VALUE` if it has an integer that would be rounded
 */
export function parseJSONOrString(text: string): unknown {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch {
    return text
  }
  for (const literal of numberLiterals(text)) {
    if (!isRoundedInteger(literal)) continue
    const shown = redactAndTruncate(literal)
    const remedy = `include double quotes in the value, as in '"${shown}"'`
    throw redactedError('ERR_VALUE', `the integer ${shown} would be rounded to ${Number(literal)}: ${remedy}`)
  }
  return value
}

/** Returns a parser for integers from `min` to `max`. */
export function integerInRange(min: number, max: number): (text: string) => number {
  return (text) => {
    const number = /^\d+$/.test(text) ? Number(text) : NaN
    if (number >= min && number <= max) return number
    throw new InvalidArgumentError(`It must be an integer from ${min} to ${max}.`)
  }
}

/** Collects the values of an option that can be repeated. */
export function collectRepeatedOption(text: string, previous: readonly string[] | undefined): readonly string[] {
  return [...(previous ?? []), text]
}

/**
 * Extracts an app's name, such as `wordcount/counter`, from a path such as `apps/wordcount/counter` or
 * `./apps/wordcount/counter.js`.
 *
 * @param hint appended to the error message
 * @throws InvalidArgumentError
 */
export function parseAppName(text: string, hint = ''): string {
  const path = text.replaceAll(sep, '/').replace(/\.[cm]?js$/, '')
  const parts = path.split('/').filter((part) => part !== '' && part !== '.')
  const name = parts.slice(-2).join('/')
  if (/^[\w-][\w.-]*\/[\w-][\w.-]*$/.test(name)) return name
  const rule = "apps/<folder>/<worker>, using only a-z, A-Z, 0-9, '-', '_' and '.'"
  throw new InvalidArgumentError(`app must be ${rule}, got ${JSON.stringify(text)}${hint}`)
}

/** Returns the `--insecure` flag of a command that opens a port. */
export function insecureOption(): Option {
  return new Option('--insecure', 'without a network key, let anyone who can reach the port join and read all data')
}
