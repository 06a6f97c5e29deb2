import type { Threshold } from '../../../lib/common/pure/thresholds.js'

export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}

export interface World {
  readonly seed: number
  /** Peers with the same `host` share a directory, a wall clock and a power supply. */
  readonly peers: readonly { readonly host: number; readonly persists: boolean; readonly counterHandoff?: boolean }[]
  readonly thresholds: Partial<Record<Threshold, number>>
}

export const dayMs = 86_400_000

/** The maps that every program opens, each with its `deletionMS` option. */
export const deletionMsByMap = { plain: undefined, brief: 30_000 } as const

export type MapName = keyof typeof deletionMsByMap

export type MapCommand = { readonly map: MapName; readonly key: string } & (
  | { readonly op: 'set' | 'default'; readonly bytes: number; readonly ttlMs?: number }
  | { readonly op: 'delete' }
)

export type Command = MapCommand | { readonly op: 'add' | 'flush' | 'start' | 'stop' }

type PeerStep =
  | Command
  /** Creates a process without starting its peer. */
  | { readonly op: 'spawn' }
  /** Kills the process. Its unsynced writes survive in the host's page cache. */
  | { readonly op: 'kill' }
  /** Simulates a power failure, which kills all processes on the peer's host and damages their unsynced writes. */
  | { readonly op: 'powerOff' }
  /** Waits for the peer's pending `ready()`, `flushShared()` and `stop()` calls. */
  | { readonly op: 'await' }
  | { readonly op: 'fillDisk' | 'freeDisk' }
  | { readonly op: 'skew' | 'stall'; readonly ms: number }

/**
 * One action in a plan. A step is skipped if it doesn't apply to its peer's current state, so any subset of a plan is a
 * valid plan.
 */
export type Step =
  | (PeerStep & { readonly peer: number })
  | { readonly op: 'wait'; readonly ms: number }
  /** Kills all processes except those whose peer has stopped cleanly, and then waits. */
  | { readonly op: 'downtime'; readonly ms: number }
  | { readonly op: 'partition'; readonly peers: readonly number[] }
  /** Repairs the network and the disks, and checks that the running peers get each other's data. */
  | { readonly op: 'settle' }
