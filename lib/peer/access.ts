/** Decides from a peer's options who may join it and who may use its HTTP API. SECURITY.md explains these rules. */
import { redactedError } from '../common/arguments.js'
import { isLoopback } from '../net/address/address.js'
import type { HTTPOptions, TelepathineOptions } from './options.js'
import type { HTTPAccess } from './serving/http.js'

/** Explains how to secure a port, for the end of an error message. */
export const keyRemedy =
  'run `npx telepathine keygen`, and give every peer that key as its network option (TELEPATHINE_NETWORK in the CLI)'

/** Returns the message for a port on which anyone could join. `got` describes the setting that exposes it. */
export function describeOpenPort(got: string, remedy: string): string {
  const rule = `a port that other machines can reach requires a network key, got ${got} without one`
  return `${rule}: ${remedy}; or set insecure (--insecure in the CLI), which lets anyone join and read all data`
}

/**
 * Rejects a peer that other machines could join without a key or certificate.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkPortAccess(options: TelepathineOptions, bind: string): void {
  if (isLoopback(bind) || hasKey(options) || options.insecure || options.transport !== undefined) return
  const got = options.bind === undefined ? `address ${options.address}` : `bind ${bind}`
  throw redactedError('ERR_OPTION', describeOpenPort(got, keyRemedy))
}

/** Returns the access rules of a peer that listens on `bind`. */
export function getHTTPAccess(options: TelepathineOptions, http: HTTPOptions, bind: string): HTTPAccess {
  // The visitors of a shared server are never trusted. Behind a proxy, they arrive from loopback.
  const isShared = options.server !== undefined
  const isInsecure = options.insecure === true && !hasKey(options)
  const hasOpenMetrics = !(http.private ?? isShared)
  const isOpenLocally = isLoopback(bind) && !isShared && !hasKey(options) && !http.private && http.token === undefined
  // `hosts` implies a proxy, which might forward requests that look direct.
  const trustedLocally = isInsecure ? 'all' : http.hosts?.length ? 'none' : 'direct'
  return {
    token: http.token,
    hasOpenReads: http.private === false || (isInsecure && hasOpenMetrics),
    hasOpenMetrics,
    trustedRequests: isOpenLocally ? trustedLocally : 'none',
  }
}

/** Whether any client can read data by connecting to `host`, with or without a token. */
export function isReadableAt(host: string, { token, hasOpenReads, trustedRequests }: HTTPAccess): boolean {
  return token !== undefined || hasOpenReads || (trustedRequests === 'direct' && isLoopback(host))
}

function hasKey({ network, tls }: TelepathineOptions): boolean {
  return network !== undefined || tls !== undefined
}
