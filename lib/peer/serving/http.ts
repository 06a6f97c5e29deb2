import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { PeerPort } from '../port.js'

/** Who may use the HTTP API without the token. */
export interface HTTPAccess {
  /** The token that gives full access. */
  readonly token: string | undefined
  /** Whether anyone may read the cluster's data. */
  readonly hasOpenReads: boolean
  /** Whether anyone may read `/metrics`. */
  readonly hasOpenMetrics: boolean
  /** The requests that have full access on a peer without a token: none, those that bypass proxies, or all. */
  readonly trustedRequests: 'none' | 'direct' | 'all'
}

/** The validated `http` option. */
export interface HTTPSettings extends HTTPAccess {
  /** The path prefix without a trailing slash, or an empty string for the root. */
  readonly path: string
  /** The accepted hostnames in canonical form, including the peer's `address`. */
  readonly hosts: readonly string[]
  /**
   * The hostnames from the `http.hosts` option, without the peer's `address`. They are also accepted in the `Origin`
   * header, for proxies that serve the dashboard.
   */
  readonly proxyHosts: readonly string[]
  readonly maxBodyBytes: number
  /** Whether to add the routes of the original disruptor library. */
  readonly legacy: boolean
  /** Whether `/metrics` includes process-level metrics. */
  readonly processMetrics: boolean
}

/** The server for a peer's HTTP API. It lasts from one start of the peer until its shutdown. */
export interface HTTPService {
  /** Serves a connection whose first bytes, `head`, have been read already. */
  accept(socket: Socket, head: Uint8Array): void
  /** Handles a request received by the user's server. See `mount.ts`. */
  handle(request: IncomingMessage, response: ServerResponse): void
  /** Takes over a WebSocket connection received by the user's server. */
  upgrade(request: IncomingMessage, socket: Socket, head: Buffer): void
  /** Makes `/readyz` respond with 503. Other requests are still served, so that load balancers have time to notice. */
  drain(): void
  /** Closes all connections, after giving in-flight requests a short time to finish. */
  close(): Promise<void>
}

/** Creates a peer's HTTP server. */
type HTTPServiceFactory = (port: PeerPort, settings: HTTPSettings) => HTTPService

let loadHTTPFactory: (() => Promise<HTTPServiceFactory>) | undefined

/** Registers the loader of the HTTP server, which is imported only once a peer has the `http` option. */
export function registerHTTP(loader: () => Promise<HTTPServiceFactory>): void {
  loadHTTPFactory = loader
}

/** Starts the HTTP server of a peer. */
export async function serveHTTP(...[port, settings]: Parameters<HTTPServiceFactory>): Promise<HTTPService> {
  if (loadHTTPFactory === undefined) throw new Error('no HTTP server is registered: import lib/index.ts')
  return (await loadHTTPFactory())(port, settings)
}
