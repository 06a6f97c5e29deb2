import type { Standing } from './app-state.js'

/** Time that a new version has to take tasks, before it replaces one that does. It may not be meant to take any. */
export const handoffTimeoutMs = 60_000

/**
 * Whether a peer may start a deployed version. One peer tries it first. If the version stays up there, the others
 * start it as well; if it fails, they keep the old one.
 *
 * A first peer that cannot even start the version, for lack of a deploy key or disk space, proves nothing about it. The
 * next peer then tries it first. No coordinator is needed: each peer decides from the published status of the others.
 */
export type RolloutStep =
  /** This peer tries the version first. */
  | { readonly kind: 'first' }
  /** The version runs on another peer: start it. */
  | { readonly kind: 'next' }
  /** The first peer has not finished its try. */
  | { readonly kind: 'wait' }
  /** The version failed on the first peer. */
  | { readonly kind: 'never'; readonly peer: string; readonly error: string }

/**
 * Returns the present step of a rollout for one peer.
 *
 * @param chosen the peers that are to run the app, in the order of their tries
 * @param standingOf the published status of a peer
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
