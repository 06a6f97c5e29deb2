import { inContextCopy } from '../common/async/context.js'

/** The part of a Socket.IO socket that calls its `onAnyOutgoing` listeners. */
export interface SendingSocket {
  listenersAnyOutgoing(): readonly unknown[]
  notifyOutgoingListeners(this: SendingSocket, packet: unknown): void
}

/**
 * Patches a socket so that its `onAnyOutgoing` listeners run in their own async context. A broadcast calls those of all
 * its recipients in one loop.
 */
export function isolateOutgoingListeners(socket: SendingSocket): void {
  socket.notifyOutgoingListeners = notifyOutgoingListeners
}

function notifyOutgoingListeners(this: SendingSocket, packet: unknown): void {
  if (this.listenersAnyOutgoing().length === 0) return
  inContextCopy(() => (Object.getPrototypeOf(this) as SendingSocket).notifyOutgoingListeners.call(this, packet))
}
