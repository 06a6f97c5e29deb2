/**
 * Kinds of rejected input, as metrics and channels name them. Peers cannot add others.
 *
 * - `cluster`: another cluster, or another version of the protocol
 * - `security`: missing or wrong key or certificate; forged or replayed
 * - `protocol`: not a peer, such as HTTP without the option `http`
 * - `size`: over a size limit
 * - `slow`: began and did not continue in time
 * - `limit`: too many connections or peers
 * - `blocked`: a seed that UDP reaches and TCP does not
 * - `malformed`: from a peer, but invalid
 */
export type RejectionKind = 'cluster' | 'security' | 'protocol' | 'size' | 'slow' | 'limit' | 'blocked' | 'malformed'

/**
 * Why input was rejected: its kind, or a case of a kind that has its own remedy. The code that rejects names it. Never
 * derive it from the reason's text, which contains names that users chose.
 */
export type RejectionCause =
  | Exclude<RejectionKind, 'limit'>
  | 'security:clock'
  | 'security:closed'
  | 'security:replay'
  | 'security:name'
  | 'size:entries'
  | 'limit:connections'
  | 'limit:peers'

/** The result of a check that rejects its input. */
export interface RejectionReason {
  readonly cause: RejectionCause
  /** For the operator. */
  readonly reason: string
}

export function toRejectionKind(cause: RejectionCause): RejectionKind {
  return cause.split(':')[0] as RejectionKind
}
