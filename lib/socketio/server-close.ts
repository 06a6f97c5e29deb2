import { types } from 'node:util'
import type { Adapter } from 'socket.io-adapter'

interface ClosableNamespace {
  readonly sockets: ReadonlyMap<string, { _onclose(reason: string): void }>
  readonly adapter: Adapter
}

/** The part of a Socket.IO server that `close` uses. */
export interface ClosableServer {
  readonly _nsps: ReadonlyMap<string, ClosableNamespace>
  close: (callback?: unknown) => unknown
}

/**
 * Makes `io.close()` close every namespace and wait for its adapter, as it does since Socket.IO 4.8.0. Earlier
 * versions, which NestJS 10 pins, would lose the last packets and the recoverable sessions.
 */
export function awaitAdaptersOnClose(io: ClosableServer): void {
  const { close } = io
  if (types.isAsyncFunction(close)) return
  io.close = async (callback) => {
    await Promise.allSettled(Array.from(io._nsps.values(), closeNamespace))
    await new Promise<void>((resolve) => {
      close.call(io, (error?: Error) => {
        resolve()
        if (typeof callback === 'function') callback(error)
      })
    })
  }
}

async function closeNamespace({ sockets, adapter }: ClosableNamespace): Promise<void> {
  for (const socket of sockets.values()) socket._onclose('server shutting down')
  await adapter.close()
}
