import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { PeerPort } from '../port.js'

/** The checked option `http`. */
export interface HTTPSettings {
  /** Without a slash at the end; empty for the root. */
  readonly path: string
  readonly token: string | undefined
  readonly private: boolean
  /** Canonical; with `address`. */
  readonly hosts: readonly string[]
  /** The option `hosts` alone. */
  readonly pages: readonly string[]
  readonly maxBodyBytes: number
  readonly legacy: boolean
  readonly processMetrics: boolean
}

/** The HTTP server of a peer, for one incarnation. */
export interface HTTPService {
  /** Serves a connection whose first bytes, `head`, have been read already. */
  accept(socket: Socket, head: Uint8Array): void
  /** Answers a request that a user's server has received; see `mount.ts`. */
  handle(request: IncomingMessage, response: ServerResponse): void
  /** Takes over the connection of a WebSocket that a user's server has received. */
  upgrade(request: IncomingMessage, socket: Socket, head: Buffer): void
  /** Answers `/readyz` with 503, and serves on until balancers have noticed. */
  drain(): void
  /** Closes all connections. Requests under way get a moment to finish. */
  close(): Promise<void>
}

/** Makes the server of a peer. `isLocal`: only this machine reaches the peer. */
type HTTPServiceFactory = (port: PeerPort, settings: HTTPSettings & { readonly isLocal: boolean }) => HTTPService

let load: (() => Promise<HTTPServiceFactory>) | undefined

/** Registers the HTTP server, which is loaded for the first peer that has the option `http`. */
export function registerHTTP(loader: () => Promise<HTTPServiceFactory>): void {
  load = loader
}

/** Starts the HTTP server of a peer. */
export async function serveHTTP(...[port, settings]: Parameters<HTTPServiceFactory>): Promise<HTTPService> {
  if (load === undefined) throw new Error('no HTTP server is registered: import lib/index.ts')
  return (await load())(port, settings)
}
