import type { WorkloadCluster } from './probe/workload-cluster.js'

/** The cost of one operation, by metric, such as `{ connections: 8, bytes: 9_000 }`. */
export type Counts = Readonly<Record<string, number>>

/** Runs a batch of operations, and resolves with how many it ran. */
export type Round = () => Promise<number>

export type Workload = InstructionWorkload | TrafficWorkload | DatabaseWorkload

/** A workload whose instructions are counted under Valgrind, in virtual time. */
export interface InstructionWorkload {
  readonly kind: 'instructions'
  readonly description: string
  readonly v8Flags?: readonly string[]
  prepare(cluster: WorkloadCluster): Promise<Round>
}

/** A workload that measures traffic or memory in virtual time, once for each of several random seeds. */
export interface TrafficWorkload {
  readonly kind: 'traffic'
  readonly description: string
  /** Number of random seeds to run the workload with. Defaults to 4. */
  readonly seeds?: number
  readonly v8Flags?: readonly string[]
  count(cluster: WorkloadCluster): Promise<Counts>
}

/** A workload that runs against a private PostgreSQL server. Virtual time only advances through `LoopClock.step`. */
export interface DatabaseWorkload {
  readonly kind: 'database'
  readonly description: string
  count(cluster: WorkloadCluster, url: string): Promise<Counts>
}
