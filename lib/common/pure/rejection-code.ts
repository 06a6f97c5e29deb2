/**
 * Why a message or connection was rejected. The part before a colon is the category, which is the `kind` in metrics and
 * diagnostics channels. Later releases can add codes.
 *
 * - `cluster`: a different cluster name or protocol version
 * - `cluster:release`: a release that is too old to share a cluster with
 * - `security`: a missing or wrong key or certificate, or a forged message
 * - `security:clock`: a datagram that is too old or too new, usually because of clock skew
 * - `security:closed`: the other side keeps closing connections during the handshake
 * - `security:name`: another process uses this peer's address
 * - `security:replay`: a datagram that has already been received
 * - `protocol`: not a peer, such as HTTP without the `http` option
 * - `size`: a message that exceeds a size limit
 * - `size:entries`: keys or events that the receiver skipped, because they exceed its limits
 * - `slow`: a handshake or message that didn't finish in time
 * - `limit:connections`: too many incoming connections
 * - `limit:peers`: more peers than `maxPeers`
 * - `blocked`: a seed that is reachable over UDP but not TCP
 * - `malformed`: an invalid message from a peer
 */
export type RejectionCode =
  | 'cluster'
  | 'cluster:release'
  | 'security'
  | 'security:clock'
  | 'security:closed'
  | 'security:name'
  | 'security:replay'
  | 'protocol'
  | 'size'
  | 'size:entries'
  | 'slow'
  | 'limit:connections'
  | 'limit:peers'
  | 'blocked'
  | 'malformed'

/** The category of a `RejectionCode`. */
export type RejectionKind = 'cluster' | 'security' | 'protocol' | 'size' | 'slow' | 'limit' | 'blocked' | 'malformed'

/** Describes why a message or connection is rejected. Decoders return it in place of a result. */
export interface RejectionReason {
  readonly code: RejectionCode
  /** A human-readable explanation for the operator. */
  readonly reason: string
}

export function toRejectionKind(code: RejectionCode): RejectionKind {
  return code.split(':')[0] as RejectionKind
}
