import type { RejectionCause } from '../common/pure/rejection-cause.js'

/** Patterns that identify each rejection cause. The first match wins. */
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
 * Infers the cause of a rejection from its message, which is all that a custom transport provides. Readiness and
 * metrics depend on the cause. Quoted names in the message are ignored.
 */
export function inferRejectionCause(reason: string): RejectionCause {
  const words = reason.replaceAll(/"(?:[^"\\]|\\.)*"/g, '""')
  return causePatterns.find(([, pattern]) => pattern.test(words))?.[0] ?? 'malformed'
}
