import type { ShutdownHooks } from '../peer/shutdown/hooks.js'

/** A connection of Engine.IO. */
interface EngineConnection {
  readonly transport: { readonly name: string }
  close(discard?: boolean): void
}

/** The part of a Socket.IO server that a stop uses. */
export interface StoppableServer {
  /** Undefined for a server that only emits. */
  readonly engine?: {
    readonly clients: Readonly<Record<string, EngineConnection>>
    on(event: 'connection', listener: (connection: EngineConnection) => void): unknown
  }
  close(): unknown
}

/**
 * The steps of a Socket.IO server for a stop of its peer. The clients go first: they reconnect to other servers, and
 * the listeners for `disconnect` can still make calls.
 */
export function createShutdownHooks(io: StoppableServer): ShutdownHooks {
  const connections = (): EngineConnection[] => Object.values(io.engine?.clients ?? {})
  return {
    stopAcceptingWork: () => {
      io.engine?.on('connection', (connection) => connection.close(true))
      // without `discard`, a polling connection would wait for a request that the server no longer takes
      for (const connection of connections()) connection.close(connection.transport.name === 'polling')
    },
    abortWork: () => {
      for (const connection of connections()) connection.close(true)
    },
    // `io.close()` is not awaited, because it would wait for the requests of a web server on another port.
    close: () => void Promise.resolve(io.close()).catch(() => undefined),
  }
}
