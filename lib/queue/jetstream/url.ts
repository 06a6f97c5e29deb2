import type { NodeConnectionOptions } from '@nats-io/transport-node'
import { TelepathineError } from '../../common/errors.js'

/** The parts of `nats://[user:password@]host:port[,host:port]…[?replicas=3]`. */
export interface JetStreamUrl {
  readonly options: NodeConnectionOptions
  readonly replicas: number
}

/** @throws TelepathineError `ERR_OPTION` for any other URL */
export function parseUrl(url: string): JetStreamUrl {
  // not `new URL`, as passwords may contain characters that are not encoded
  const pattern = /^nats:\/\/(?:([^:/?]+)(?::([^/?]*))?@)?([^/?@]+)\/?(?:\?(.*))?$/
  const [, user, pass, hosts = '', query] = pattern.exec(url) ?? []
  const replicas = Number(new URLSearchParams(query).get('replicas') ?? 1)
  const credentials = user === undefined ? {} : parseCredentials(user, pass)
  if (hosts === '' || credentials === undefined || !Number.isInteger(replicas) || replicas < 1 || replicas > 5) {
    const form = 'nats://[user:password@]host[:port][,host[:port]]…[?replicas=1..5]'
    throw new TelepathineError('ERR_OPTION', `queue url must be ${form}`)
  }
  return { options: { servers: hosts.split(','), ...credentials }, replicas }
}

/** The URL without its login. */
export function withoutCredentials(url: string): string {
  return url.replace(/\/\/[^/?]*@/, '//')
}

/** Undefined if the login has an invalid escape sequence. */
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
