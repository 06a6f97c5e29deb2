import type { WorkloadCluster } from './probe/workload-cluster.js'

/** The cost of one operation by quantity, such as `{ connections: 8, bytes: 9_000 }`. */
export type Counts = Readonly<Record<string, number>>

/** Runs some operations, and resolves to their number. */
export type Round = () => Promise<number>

export type Workload = InstructionWorkload | TrafficWorkload | DatabaseWorkload

/** Runs under valgrind, on virtual time. */
export interface InstructionWorkload {
  readonly kind: 'instructions'
  readonly description: string
  readonly v8Flags?: readonly string[]
  prepare(cluster: WorkloadCluster): Promise<Round>
}

/** Counts traffic or memory on virtual time, once for each of several seeds. */
export interface TrafficWorkload {
  readonly kind: 'traffic'
  readonly description: string
  /** Default 4. */
  readonly seeds?: number
  count(cluster: WorkloadCluster): Promise<Counts>
}

/** Runs with a private PostgreSQL. Virtual time passes only by `TurnTime.step`. */
export interface DatabaseWorkload {
  readonly kind: 'database'
  readonly description: string
  count(cluster: WorkloadCluster, url: string): Promise<Counts>
}
