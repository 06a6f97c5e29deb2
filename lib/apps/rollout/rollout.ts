import type { Standing } from './app-state.js'

/**
 * How long to wait for a new version to become ready for tasks, if the version that it replaces accepts tasks. The wait
 * is limited because the new version might be designed not to accept any.
 */
export const handoffTimeoutMs = 60_000

/**
 * Whether a peer may start a deployed version. One peer tries the version first, as a canary. If it stays up there, the
 * other peers start it too. If it fails, they keep the old version.
 *
 * If the first peer can't even launch the version, for example because it lacks a deploy key or disk space, that says
 * nothing about the version, so the next peer becomes the canary. No coordinator is needed, because each peer decides
 * based on the statuses that the others publish.
 */
export type RolloutStep =
  /** This peer is the canary, which tries the version before the others. */
  | { readonly kind: 'first' }
  /** The version is running on another peer, so this peer can start it. */
  | { readonly kind: 'next' }
  /** The canary peer is still trying the version. */
  | { readonly kind: 'wait' }
  /** The version failed on the canary peer. */
  | { readonly kind: 'never'; readonly peer: string; readonly error: string }

/**
 * Returns the current rollout step for one peer.
 *
 * @param chosen the peers selected to run the app, in the order in which they try it
 * @param getStatus returns a peer's published status
 */
export function getRolloutStep(
  me: string,
  order: string,
  chosen: readonly string[],
  getStatus: (peer: string) => Standing | undefined,
): RolloutStep {
  const statusForCommand = (peer: string): Standing | undefined => {
    const status = getStatus(peer)
    return status?.order === order ? status : undefined
  }
  if (chosen.some((peer) => peer !== me && statusForCommand(peer)?.state === 'running')) return { kind: 'next' }
  const failed = (peer: string): Standing | undefined =>
    statusForCommand(peer)?.state === 'failed' ? statusForCommand(peer) : undefined
  const first = chosen.find((peer) => peer === me || failed(peer)?.tried !== false) ?? me
  if (first === me) return { kind: 'first' }
  const status = failed(first)
  if (!status) return { kind: 'wait' }
  return { kind: 'never', peer: first, error: status.error ?? 'unknown error' }
}
