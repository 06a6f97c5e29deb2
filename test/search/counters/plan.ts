import type { Threshold } from '../../../lib/common/pure/thresholds.js'

export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}

export interface World {
  readonly seed: number
  readonly peers: readonly { readonly persists: boolean; readonly counterHandoff: boolean }[]
  /** Whether the peers have certificates. */
  readonly signed: boolean
  readonly loss: number
  readonly latencyMs: readonly [number, number]
  readonly thresholds: Partial<Record<Threshold, number>>
}

export const hourMs = 3_600_000
export const dayMs = 24 * hourMs

type PeerStep =
  | { readonly op: 'add' | 'delete'; readonly counter: number }
  /** Starts a process. `otherRelease` is ignored unless the search runs beside another release. */
  | { readonly op: 'start'; readonly otherRelease?: boolean }
  | { readonly op: 'stop' | 'flush' | 'kill' | 'powerOff' }
  /** Writes so many map keys that a repair takes several rounds, which can separate a share from its offset. */
  | { readonly op: 'bulk' }
  /** `skew` sets the clock's error, rather than adding to it. */
  | { readonly op: 'skew' | 'stall'; readonly ms: number }

/**
 * One action in a plan. A step is skipped if it doesn't apply to its peer's current state, so any subset of a plan is a
 * valid plan.
 */
export type Step =
  | (PeerStep & { readonly peer: number })
  | { readonly op: 'wait'; readonly ms: number }
  /** Stalls all processes, while disks age and partitions continue. Settles first if a deletion would expire. */
  | { readonly op: 'sleep'; readonly ms: number }
  /** Settles, kills `peers`, and stalls the others until their tombstones have expired. */
  | { readonly op: 'forget'; readonly peers: readonly number[]; readonly ms: number }
  | { readonly op: 'partition'; readonly peers: readonly number[] }
  | { readonly op: 'heal' }
  /** Repairs the network, starts every peer, and checks the totals. */
  | { readonly op: 'settle' }
