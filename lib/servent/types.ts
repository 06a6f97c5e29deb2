import type { TelepathineOptions } from '../peer/options.js'
import type { Telepathine } from '../telepathine.js'
import type { Peer } from './peer.js'

/** Options for {@link Servent}. Pass either {@link Telepathine} options or an existing peer as `peer`. */
export interface ServentOptions extends TelepathineOptions {
  /**
   * An existing peer to use, along with its shared state and services. {@link Servent.listen} starts it, but
   * {@link Servent.close} doesn't stop it. Can't be combined with any other option.
   */
  peer?: Telepathine | undefined
}

/** The address that a servent is listening on, as returned by {@link Servent.address}. */
export interface ServentAddress {
  /** The host that other servents connect to. */
  readonly address: string
  /** The address family. Hostnames are reported as `IPv4`. */
  readonly family: 'IPv4' | 'IPv6'
  /** The port number, which is used for both TCP and UDP. */
  readonly port: number
}

/** An error that lists events that might not have reached a peer. They aren't resent. */
export interface UndeliveredError extends Error {
  /** Why delivery failed: `ERR_OVERLOAD`, `ERR_PEER_LOST`, `ERR_TIMEOUT` or another call error code. */
  readonly code: string
  /** The name of the peer that the events were sent to. */
  readonly peer: string
  /** The affected events, in the order they were emitted. */
  readonly undelivered: readonly {
    /** The event name. */
    readonly event: string
    /** The event's arguments, as they were when it was emitted. */
    readonly args: readonly unknown[]
  }[]
}

/**
 * The built-in events emitted by a {@link Servent}. Events that other servents send with {@link Peer.emit} or
 * {@link Servent.broadcast} must use different names, and their listeners receive `(peer, ...args)`.
 */
export interface ServentEvents {
  /** Emitted when the servent has bound its port and is ready to take part in jobs. */
  listening: []
  /** Emitted when another servent is discovered or rejoins. */
  peer: [peer: Peer]
  /** Emitted when the servent has closed. */
  close: []
  /**
   * Emitted when the port can't be bound, a listener or callback throws, or events are lost (see
   * {@link UndeliveredError}). After a bind error such as `EADDRINUSE`, you can call `listen` again. If there is no
   * `error` listener, a process warning is printed instead.
   */
  error: [error: Error]
}
