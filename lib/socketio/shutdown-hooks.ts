import type { ShutdownHooks } from '../peer/shutdown/hooks.js'

/** An Engine.IO connection. */
interface EngineConnection {
  readonly transport: { readonly name: string }
  close(discard?: boolean): void
}

/** The part of a Socket.IO server that is used during shutdown. */
export interface StoppableServer {
  /** Undefined for an emit-only server. */
  readonly engine?: {
    readonly clients: Readonly<Record<string, EngineConnection>>
    on(event: 'connection', listener: (connection: EngineConnection) => void): unknown
  }
  close(): unknown
}

/**
 * Creates the hooks that shut down a Socket.IO server when its peer stops. Clients are disconnected first, so that they
 * reconnect to other servers and `disconnect` listeners can still make calls.
 */
export function createShutdownHooks(io: StoppableServer): ShutdownHooks {
  const connections = (): EngineConnection[] => Object.values(io.engine?.clients ?? {})
  return {
    stopAcceptingWork: () => {
      io.engine?.on('connection', (connection) => connection.close(true))
      // Without `discard`, a polling connection would wait for a request that the server no longer accepts.
      for (const connection of connections()) connection.close(connection.transport.name === 'polling')
    },
    abortWork: () => {
      for (const connection of connections()) connection.close(true)
    },
    // Don't await `io.close()`, because it would wait for the requests of a web server on another port.
    close: () => void Promise.resolve(io.close()).catch(() => undefined),
  }
}
