import { createHash, timingSafeEqual } from 'node:crypto'
import type { IncomingMessage } from 'node:http'
import { trimSecret } from '../common/disk/text-files.js'
import { warnIgnoredOption } from '../common/ignored-option.js'
import { isLoopback, parseHost } from '../net/address/address.js'
import { HTTPError } from './errors.js'
import type { Route } from './routes.js'

/** Settings of a {@link Guard}. */
export interface GuardOptions {
  /** The token for writing. Without one, a peer on loopback is writable for all, and any other is read-only. */
  readonly token: string | undefined
  /** Whether reading needs the token, too. */
  readonly private: boolean
  /** Canonical names that `Host` may contain, beside loopback and the local address of the connection. */
  readonly hosts: readonly string[]
  /** Canonical names that `Origin` may contain with any port: those under which proxies serve the dashboard. */
  readonly pages?: readonly string[]
  /** Whether the peer is bound to loopback. */
  readonly isLocal: boolean
}

/**
 * Controls access to the routes.
 *
 * Loopback does not protect against a foreign web page in a local browser. Such requests carry the page's origin. After
 * DNS rebinding, they carry the foreign name as their host instead. The guard refuses both on all routes.
 */
export class Guard {
  readonly #options: GuardOptions
  readonly #tokenHash: Buffer | undefined

  constructor(options: GuardOptions) {
    this.#options = options
    this.#tokenHash = options.token === undefined ? undefined : hash(options.token)
    if (options.private && this.writeAccess === 'open') {
      const when = 'without a token on loopback, so any local user can read and write'
      warnIgnoredOption('http.private', when, 'set http.token, or --token for telepathine peer')
    }
  }

  /**
   * Checks that the request is addressed to this peer, and that no foreign page sent it.
   *
   * @throws Refusal 403
   */
  checkSource(request: IncomingMessage): void {
    const { host, origin } = request.headers
    if (!this.#isAllowedHost(host, request)) {
      const rule = 'host must be an address of this peer or be listed in the http.hosts option'
      throw new HTTPError(403, 'ERR_DENIED', `${rule}, got ${quote(host)}`)
    }
    if (
      origin !== undefined &&
      origin !== `http://${host}` &&
      origin !== `https://${host}` &&
      !this.#isProxyOrigin(origin)
    ) {
      const rule = 'origin must be this peer, or a proxy whose host is listed in the http.hosts option'
      throw new HTTPError(403, 'ERR_DENIED', `${rule}, got ${quote(origin)}`)
    }
  }

  /** Who may write: every client, clients with the token, or none. */
  get writeAccess(): 'open' | 'token' | 'never' {
    if (this.#tokenHash !== undefined) return 'token'
    return this.#options.isLocal ? 'open' : 'never'
  }

  /**
   * Checks that the request may use the route, with the token in `Authorization` if it needs one.
   *
   * @throws Refusal 401
   */
  checkAccess(request: IncomingMessage, route: Pick<Route, 'writes' | 'open'>): void {
    const [, given] = /^bearer +(\S+) *$/i.exec(request.headers.authorization ?? '') ?? []
    this.checkToken(given, route)
  }

  /** Whether the request may read the state of the cluster. */
  mayRead(request: IncomingMessage): boolean {
    return this.#hasAccess(request, { writes: false })
  }

  /** Whether the request may change something, and read what jobs contain. */
  mayWrite(request: IncomingMessage): boolean {
    return this.#hasAccess(request, { writes: true })
  }

  #hasAccess(request: IncomingMessage, route: Pick<Route, 'writes'>): boolean {
    try {
      this.checkAccess(request, route)
      return true
    } catch {
      return false
    }
  }

  /** Like {@link checkAccess}, for a token that was not sent as a header. */
  checkToken(given: string | undefined, route: Pick<Route, 'writes' | 'open'>): void {
    if (route.open || this.#isValidToken(given)) return
    const { isLocal, private: isPrivate } = this.#options
    if (this.#tokenHash === undefined) {
      if (isLocal || !(route.writes || isPrivate)) return
      const reason = 'this peer is read-only: it accepts remote connections and has no token'
      throw new HTTPError(401, 'ERR_DENIED', reason, { 'www-authenticate': 'Bearer' })
    }
    if (!route.writes && !isPrivate) return
    const rule = "authorization must be Bearer followed by this peer's token"
    throw new HTTPError(401, 'ERR_DENIED', rule, { 'www-authenticate': 'Bearer' })
  }

  #isAllowedHost(host: string | undefined, request: IncomingMessage): boolean {
    const name = parseHostHeader(host)
    if (name === undefined) return false
    if (isLoopback(name) || this.#options.hosts.includes(name)) return true
    const { localAddress } = request.socket
    return localAddress !== undefined && name === parseHost(localAddress.replace(/%.*/, ''))
  }

  /** Whether the origin is a proxy that forwards requests with another `Host` than its own. */
  #isProxyOrigin(origin: string): boolean {
    const name = parseHostHeader(/^https?:\/\/([^/]+)$/.exec(origin)?.[1])
    return name !== undefined && !isLoopback(name) && this.#options.pages?.includes(name) === true
  }

  #isValidToken(given: string | undefined): boolean {
    // timingSafeEqual needs equal lengths, which hashes have
    return given !== undefined && this.#tokenHash !== undefined && timingSafeEqual(hash(given), this.#tokenHash)
  }
}

/** Hashes a token, without the quotes that some environment files keep around it. */
function hash(token: string): Buffer {
  return createHash('sha256').update(trimSecret(token, 'token')).digest()
}

/** The canonical host in a `Host` header. Undefined if it is invalid. */
function parseHostHeader(header: string | undefined): string | undefined {
  try {
    return parseHost((header ?? '').replace(/:\d{1,5}$/, ''))
  } catch {
    return undefined
  }
}

function quote(text: string | undefined): string {
  return text === undefined ? '(none)' : JSON.stringify(text.slice(0, 200))
}
