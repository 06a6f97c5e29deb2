import type { RejectionCause } from '../common/pure/rejection-cause.js'

/** The first match decides. */
const causePatterns: readonly (readonly [RejectionCause, RegExp])[] = [
  ['slow', /^slow|within \d+ ms|for \d+ ms/],
  ['limit:connections', /connections|too many/],
  ['security:clock', /clocks differ/],
  ['security:replay', /^replayed$/],
  ['security:name', /our own name/],
  ['security', /\bkey\b|seal|sign|certificate|authority|vouch|TLS|replayed|in the name of|forged/i],
  ['cluster', /cluster|another version|^protocol version/],
  ['size', /more than|over the limit|too large/],
  ['protocol', /^not a (peer$|peer: |message|frame)|^speaks/],
]

/**
 * Guesses the cause of a rejection by a custom transport, whose interface has only a text. Readiness and metrics depend
 * on it. Quoted names do not count.
 */
export function inferRejectionCause(reason: string): RejectionCause {
  const words = reason.replaceAll(/"(?:[^"\\]|\\.)*"/g, '""')
  return causePatterns.find(([, pattern]) => pattern.test(words))?.[0] ?? 'malformed'
}
