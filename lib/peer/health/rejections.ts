import type { Rejection } from '../types.js'

const intervalMs = 10_000
/** Most events in one interval. */
const reportedMax = 16

/**
 * Kinds of rejected input. Peers cannot add others.
 *
 * - `cluster`: another cluster, or another version of the protocol
 * - `security`: missing or wrong key or certificate; forged or replayed
 * - `protocol`: not a peer, such as HTTP without the option `http`
 * - `size`: over a size limit
 * - `slow`: began and did not continue in time
 * - `limit`: too many connections
 * - `blocked`: a seed that UDP reaches and TCP does not
 * - `malformed`: from a peer, but invalid
 */
export const rejectionKinds = [
  'cluster',
  'security',
  'protocol',
  'size',
  'slow',
  'limit',
  'blocked',
  'malformed',
] as const

/** See {@link rejectionKinds}. */
export type RejectionKind = (typeof rejectionKinds)[number]

/** Patterns of the reasons; the first match decides. */
const signs: readonly (readonly [RejectionKind, RegExp])[] = [
  ['blocked', /^answers datagrams, but/],
  ['size', / leaves out entries of /],
  ['slow', /^slow|within \d+ ms|for \d+ ms/],
  ['limit', /connections|too many/],
  ['security', /\bkey\b|seal|sign|certificate|authority|vouch|TLS|replayed|in the name of|our own name|forged/i],
  ['cluster', /cluster|another version|^protocol version/],
  ['size', /more than|over the limit|too large/],
  ['protocol', /^not a (peer$|peer: |message|frame)|^speaks/],
]

/** The kind of a reason in words. */
export function kindOf(reason: string): RejectionKind {
  return signs.find(([, sign]) => sign.test(reason))?.[0] ?? 'malformed'
}

/** Counts rejected input, and reports it once in 10 s for each host and reason, at most 16 times in all. */
export class Rejections {
  /** Total of rejected messages and connections. */
  total = 0
  /** The total by kind. */
  readonly byKind: Record<RejectionKind, number> = {
    cluster: 0,
    security: 0,
    protocol: 0,
    size: 0,
    slow: 0,
    limit: 0,
    blocked: 0,
    malformed: 0,
  }
  readonly #now: () => number
  readonly #report: (rejection: Rejection) => void
  /** Hosts and reasons reported in this interval. */
  #reported = new Set<string>()
  #until = -Infinity
  #unreported = 0

  constructor(now: () => number, report: (rejection: Rejection) => void) {
    this.#now = now
    this.#report = report
  }

  /** Counts one, and reports it unless it is a repetition. */
  add(address: string, reason: string): void {
    this.total++
    this.byKind[kindOf(reason)]++
    this.#unreported++
    const now = this.#now()
    if (now >= this.#until) {
      this.#until = now + intervalMs
      this.#reported.clear()
    }
    const kind = `${address.replace(/:\d+$/, '')} ${reason}`
    if (this.#reported.size >= reportedMax || this.#reported.has(kind)) return
    this.#reported.add(kind)
    const count = this.#unreported
    this.#unreported = 0
    this.#report({ address, reason, count })
  }
}
