import type { NetworkStep } from './plan.js'
import type { OperatorCommand, ProcessSetup } from './program.js'

/** The machines that a plan runs on: simulated ones, or processes of this computer. */
export interface Stage {
  /** Whether times are exact. Real processes share their CPU, so the model checks no time limits for them. */
  readonly hasExactTiming: boolean
  /** Milliseconds on the clock of the facts. */
  now(): number
  /** Lets time pass, until `isDone` returns true or for at most `ms`. */
  wait(ms: number, isDone?: () => boolean): Promise<void>
  addressOf(machine: number): string
  /** Lets the shared host name stand for these machines. Returns the seeds that a peer needs for them. */
  setDNSRecords(machines: readonly number[]): readonly string[]
  /** Starts a process. It is ready for orders when the promise resolves, or at once without one. */
  launch(machine: number, setup: ProcessSetup, release: number | undefined): Promise<void> | undefined
  send(machine: number, order: OperatorCommand): void
  /** Ends the process. `silently`: its host does not answer any more. */
  kill(machine: number, silently: boolean): void
  stall(machine: number, ms: number): void
  applyNetworkStep(step: NetworkStep): void
  /** Ends all processes. */
  close(): Promise<void>
}
