/** Explains why a peer isn't ready, for `joined()` and the HTTP API. */
import type { ErrorCode } from '../../common/errors.js'
import type { ClusterState } from '../state.js'

/** What keeps a peer from being ready. */
export interface NotReady {
  readonly code: ErrorCode
  /** The cause, and what to do about it. */
  readonly reason: string
  /** Replaces `reason` for clients without read access, if `reason` names other peers. */
  readonly publicReason?: string
}

/** Returns the code with which `joined()` rejects, or undefined if the peer is complete or is worth waiting for. */
export function findJoinFailure({ view }: ClusterState): ErrorCode | undefined {
  if (view.isComplete) return undefined
  if (view.joinFailure === 'rejected' || view.hasTooOldMember) return 'ERR_DENIED'
  return view.joinFailure === 'timeout' ? 'ERR_TIMEOUT' : undefined
}

/** Explains why a peer isn't ready. Returns undefined only if it is complete. */
export function explainNotReady({ view, seedRejections }: ClusterState): NotReady | undefined {
  const rejection = seedRejections.notReadyReason
  if (rejection !== undefined) {
    const publicReason = "the seeds reject this peer or can't be connected to: see its log"
    return { code: 'ERR_DENIED', reason: rejection, publicReason }
  }
  if (view.isComplete) return undefined
  if (view.hasTooOldMember)
    return { code: 'ERR_DENIED', reason: 'a member runs release 1.9.0 or earlier; upgrade all peers to 2.0.0 first' }
  if (view.hasJoined && view.isWaitingForSeeds) {
    const reason =
      'this peer is waiting for its seeds, because it has found no cluster, and is not a seed itself or cannot look ' +
      'its seeds up; check the seeds and DNS, or add its own address to its seeds if it may start a new cluster'
    return { code: 'ERR_ADDRESS', reason }
  }
  const state = view.hasJoined ? 'has only part of the state of' : 'is still joining'
  return { code: 'ERR_OVERLOAD', reason: `this peer ${state} its cluster; wait, or check its link to the other peers` }
}
