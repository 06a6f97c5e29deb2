import type { NetworkStep } from './plan.js'
import type { OperatorCommand, ProcessSetup } from './program.js'

/** The environment that a plan runs in: either simulated machines, or real processes on this computer. */
export interface Stage {
  /**
   * Whether times are exact. Real processes compete for the CPU, so the model skips or relaxes time limits for them.
   */
  readonly hasExactTiming: boolean
  /** Whether the cluster is mixed. If not, all processes run the current sources. */
  readonly hasOtherRelease: boolean
  /** Returns the time in milliseconds, on a clock that all processes share. */
  now(): number
  /** Waits until `isDone` returns true, or for at most `ms`. */
  wait(ms: number, isDone?: () => boolean): Promise<void>
  addressOf(machine: number): string
  /** Points the shared seed hostname at these machines, and returns the seeds that a peer needs to reach them. */
  setDNSRecords(machines: readonly number[]): readonly string[]
  /** Starts a process. It is ready for commands when the promise resolves, or immediately if no promise is returned. */
  launch(machine: number, setup: ProcessSetup, otherRelease: boolean): Promise<void> | undefined
  send(machine: number, order: OperatorCommand): void
  /** Kills a machine's process. If `silently` is true, the host also stops responding. */
  kill(machine: number, silently: boolean): void
  stall(machine: number, ms: number): void
  applyNetworkStep(step: NetworkStep): void
  /** Kills all processes. */
  close(): Promise<void>
}
