import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { HTTPService } from './http.js'
import type { ServerRequests } from './server-requests.js'

type UpgradeEventArgs = [request: IncomingMessage, socket: Socket, head: Buffer]
type UpgradeCallback = (request: IncomingMessage) => boolean

/**
 * Mounts a peer's routes under a path on the user's server. Requests for these routes are hidden from the server's
 * listeners, because frameworks respond to every request they see. For example, `ws` rejects upgrades on paths it
 * doesn't know.
 */
export class RouteMount {
  readonly #server: Server
  /** The name of the event that the server emits for a new connection: `connection`, or `secureConnection` with TLS. */
  readonly #connectionEvent: string
  readonly #originalEmit: (name: string, ...values: unknown[]) => boolean
  readonly #requests: ServerRequests
  #path = ''
  #service: HTTPService | undefined
  #shouldUpgrade: UpgradeCallback | undefined

  /**
   * @param requests the request tracker, which must be told about requests that are hidden from the server's listeners
   */
  constructor(server: Server, isSecure: boolean, requests: ServerRequests) {
    this.#requests = requests
    this.#server = server
    this.#connectionEvent = isSecure ? 'secureConnection' : 'connection'
    this.#originalEmit = server.emit.bind(server)
    server.emit = (name: string, ...values: unknown[]) =>
      this.#interceptEvent(name, values) || this.#originalEmit(name, ...values)
    // Node.js recognizes upgrade requests only if the server has an `upgrade` listener.
    server.on('upgrade', () => undefined)
    this.#wrapUpgradeCallback()
    // Wrap `shouldUpgradeCallback` again for each connection, because the user can replace it at any time.
    server.on(this.#connectionEvent, () => this.#wrapUpgradeCallback())
  }

  /**
   * Serves requests under `path`, which has no trailing slash. After `service` has closed, these requests get a 503
   * response.
   */
  serve(path: string, service: HTTPService): void {
    this.#path = path
    this.#service = service
  }

  /** Handles a server event if it is a request for the peer, and returns whether it did. */
  #interceptEvent(name: string, values: readonly unknown[]): boolean {
    const service = this.#service
    if (service === undefined || (name !== 'request' && name !== 'checkContinue' && name !== 'upgrade')) return false
    const [request, response] = values as [IncomingMessage, ServerResponse]
    const isOwn = this.#isPeerRoute(request.url ?? '')
    if (name === 'upgrade') return this.#interceptUpgrade(isOwn ? service : undefined, ...(values as UpgradeEventArgs))
    if (!isOwn) return false
    // Node.js has already sent `100 Continue` before it emits `request`, so the service must not send it again.
    if (name === 'request') delete request.headers.expect
    this.#requests.addPeerResponse(response)
    service.handle(request, response)
    return true
  }

  /**
   * Wraps the server's `shouldUpgradeCallback`, if this version of Node.js has one, so that an upgrade request without
   * a handler is served as an ordinary request. `#ignoreUpgrade` isn't enough on Node.js 26, because that version has
   * already parsed the request's body, and the request can no longer be replayed.
   */
  #wrapUpgradeCallback(): void {
    const server = this.#server as Server & { shouldUpgradeCallback?: UpgradeCallback }
    const userCallback = server.shouldUpgradeCallback
    if (userCallback === undefined || userCallback === this.#shouldUpgrade) return
    server.shouldUpgradeCallback = this.#shouldUpgrade = (request) =>
      this.#isPeerRoute(request.url ?? '')
        ? isWebSocket(request)
        : server.listenerCount('upgrade') > 1 && userCallback.call(server, request)
  }

  #interceptUpgrade(service: HTTPService | undefined, ...values: UpgradeEventArgs): boolean {
    this.#requests.markUsed(values[0].socket)
    if (service !== undefined && isWebSocket(values[0])) service.upgrade(...values)
    else if (service !== undefined || this.#server.listenerCount('upgrade') === 1) this.#ignoreUpgrade(...values)
    else return false
    return true
  }

  /**
   * Serves a request as if it had no `Upgrade` header, as Node.js does if a server has no `upgrade` listener. Java's
   * HTTP client, for example, sends `Upgrade: h2c` with ordinary requests.
   */
  #ignoreUpgrade({ method, url, httpVersion, rawHeaders }: IncomingMessage, socket: Socket, head: Buffer): void {
    const lines = [`${method} ${url} HTTP/${httpVersion}`]
    for (let i = 0; i < rawHeaders.length; i += 2) {
      if (rawHeaders[i]?.toLowerCase() !== 'upgrade') lines.push(`${rawHeaders[i]}: ${rawHeaders[i + 1]}`)
    }
    socket.unshift(Buffer.concat([Buffer.from(`${lines.join('\r\n')}\r\n\r\n`, 'latin1'), head]))
    this.#originalEmit(this.#connectionEvent, socket)
    socket.resume()
  }

  /** Whether a request target, which is either a path or an absolute URL, is under the path of the peer's routes. */
  #isPeerRoute(target: string): boolean {
    const path = target.startsWith('/') ? target : target.replace(/^https?:\/\/[^/?#]*/i, '')
    return path.startsWith(this.#path) && /^[/?]?$/.test(path.charAt(this.#path.length))
  }
}

function isWebSocket({ headers }: IncomingMessage): boolean {
  return headers.upgrade?.toLowerCase() === 'websocket'
}
