import type { Standing } from './wants.js'

/** Time that a new version has to take tasks, before it replaces one that does. It may not be meant to take any. */
export const handOverMs = 60_000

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
export function rolloutStep(
  me: string,
  order: string,
  chosen: readonly string[],
  standingOf: (peer: string) => Standing | undefined,
): RolloutStep {
  const at = (peer: string): Standing | undefined => {
    const standing = standingOf(peer)
    return standing?.order === order ? standing : undefined
  }
  if (chosen.some((peer) => peer !== me && at(peer)?.state === 'running')) return { kind: 'next' }
  const failed = (peer: string): Standing | undefined => (at(peer)?.state === 'failed' ? at(peer) : undefined)
  const first = chosen.find((peer) => peer === me || failed(peer)?.tried !== false) ?? me
  if (first === me) return { kind: 'first' }
  const standing = failed(first)
  if (!standing) return { kind: 'wait' }
  return { kind: 'never', peer: first, error: standing.error ?? 'unknown error' }
}
