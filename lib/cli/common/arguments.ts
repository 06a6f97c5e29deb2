import { sep } from 'node:path'
import { InvalidArgumentError } from 'commander'
import { redactLogin, registerSecret } from '../../common/secrets.js'

/** HTTP address of a peer. */
export interface PeerAddress {
  /** `host:port`, for messages. */
  readonly name: string
  readonly host: string
  readonly port: number
  /** Where its routes begin: `/cluster`. Default: at the root. */
  readonly path?: string
}

/** Reads `host:port`, `:port` (this machine) or `[v6]:port`. */
export function parsePeerAddress(text: string): PeerAddress {
  const [, v6, host, digits] = /^(?:\[([^[\]]+)\]|([^:[\]]*)):(\d{1,5})$/.exec(text) ?? []
  const port = Number(digits)
  if (digits === undefined || port > 65_535) {
    // Commander quotes the argument.
    if (text.includes('@')) registerSecret(text, redactLogin(text))
    throw new InvalidArgumentError('It must be host:port, :port or [v6]:port.')
  }
  const name = host === '' ? `127.0.0.1:${port}` : text
  return { name, host: v6 ?? (host || '127.0.0.1'), port }
}

/** Reads the address of a peer, with the path of its routes if it has one: `host:port/cluster`. */
export function parseAddressWithPath(text: string): PeerAddress {
  const [, address = '', path = ''] = /^([^/]*)(.*?)\/?$/.exec(text) ?? []
  return { ...parsePeerAddress(address), ...(path !== '' && { path }) }
}

/** Parses JSON. Any other text is returned unchanged. */
export function jsonOrText(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return text
  }
}

/** Returns a parser for integers within bounds. */
export function integerInRange(min: number, max: number): (text: string) => number {
  return (text) => {
    const number = /^\d+$/.test(text) ? Number(text) : NaN
    if (number >= min && number <= max) return number
    throw new InvalidArgumentError(`It must be an integer from ${min} to ${max}.`)
  }
}

/** Collects the values of an option that can be repeated. */
export function repeatable(text: string, previous: readonly string[] | undefined): readonly string[] {
  return [...(previous ?? []), text]
}

/**
 * Returns the name of an app, `wordcount/counter`, from a path such as `apps/wordcount/counter` or
 * `./apps/wordcount/counter.js`.
 *
 * @param hint added to the error message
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
