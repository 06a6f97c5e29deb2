import type { NodeConnectionOptions } from '@nats-io/transport-node'
import { TelepathineError } from '../../common/errors.js'
import { checkUrlParameters } from '../url-parameters.js'

/** The parts of `nats://[user:password@]host:port[,host:port]…[?replicas=3]`. */
export interface JetStreamUrl {
  readonly options: NodeConnectionOptions
  readonly replicas: number
}

/**
 * Parses a `nats:` queue URL.
 *
 * @throws TelepathineError `ERR_OPTION` if the URL is malformed
 */
export function parseUrl(url: string): JetStreamUrl {
  // `new URL` isn't used, because passwords may contain unencoded characters.
  const pattern = /^nats:\/\/(?:([^:/?]+)(?::([^/?]*))?@)?([^/?@]+)\/?(?:\?(.*))?$/
  const [, user, pass, hosts = '', query = ''] = pattern.exec(url) ?? []
  const credentials = user === undefined ? {} : parseCredentials(user, pass)
  if (hosts === '' || credentials === undefined) {
    const form = 'nats://[user:password@]host[:port][,host[:port]]…[?replicas=1..5]'
    throw new TelepathineError('ERR_OPTION', `queue url must be ${form}`)
  }
  checkUrlParameters(query, { replicas: [/^[1-5]$/, 'an integer from 1 to 5'] })
  const replicas = Number(new URLSearchParams(query).get('replicas') ?? 1)
  return { options: { servers: hosts.split(','), ...credentials }, replicas }
}

export function withoutCredentials(url: string): string {
  return url.replace(/\/\/[^/?]*@/, '//')
}

/** Decodes a token or a user and password. Returns undefined if they contain an invalid escape sequence. */
function parseCredentials(
  user: string,
  pass: string | undefined,
): { token: string } | { user: string; pass: string } | undefined {
  try {
    if (pass === undefined) return { token: decodeURIComponent(user) }
    return { user: decodeURIComponent(user), pass: decodeURIComponent(pass) }
  } catch {
    return undefined
  }
}
