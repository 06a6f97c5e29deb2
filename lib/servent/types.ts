import type { TelepathineOptions } from '../peer/options.js'
import type { Telepathine } from '../telepathine.js'
import type { Peer } from './peer.js'

/** Options of a {@link Servent}: those of a {@link Telepathine}, or an existing one as `peer`. */
export interface ServentOptions extends TelepathineOptions {
  /**
   * An existing peer to use, with its shared state and services. {@link Servent.listen} starts it, and
   * {@link Servent.close} does not stop it. Excludes all other options.
   */
  peer?: Telepathine | undefined
}

/** The address on which a servent listens. */
export interface ServentAddress {
  /** The host that other servents dial. */
  readonly address: string
  /** `IPv4` or `IPv6`. A host name counts as `IPv4`. */
  readonly family: 'IPv4' | 'IPv6'
  /** For both TCP and UDP. */
  readonly port: number
}

/** Reports events that may not have reached a peer. They are not sent again. */
export interface UndeliveredError extends Error {
  /** Why: `ERR_OVERLOAD`, `ERR_PEER_LOST`, `ERR_TIMEOUT`, or another code of a call. */
  readonly code: string
  /** The name of the peer. */
  readonly peer: string
  /** The events in their order. */
  readonly undelivered: readonly {
    /** The name of the event. */
    readonly event: string
    /** Its arguments, as they were when it was emitted. */
    readonly args: readonly unknown[]
  }[]
}

/**
 * The events that a {@link Servent} emits itself. Events from other servents ({@link Peer.emit},
 * {@link Servent.broadcast}) have other names, and call listeners with `(peer, ...args)`.
 */
export interface ServentEvents {
  /** The servent is bound and takes part in jobs. */
  listening: []
  /** Another servent was discovered, or is back. */
  peer: [peer: Peer]
  /** The servent is closed. */
  close: []
  /**
   * The port could not be bound (such as `EADDRINUSE`; `listen` may be called again), a listener or callback threw an
   * exception, or events were lost ({@link UndeliveredError}). Without a listener it is printed as a process warning.
   */
  error: [error: Error]
}
