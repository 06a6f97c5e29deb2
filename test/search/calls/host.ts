import type { Release } from '../../../simulation/release.js'
import type { FactData } from '../facts.js'

/** The functions that the call workload needs from its program and process. */
export interface CallHost {
  readonly release: Pick<Release, 'Dispatcher'>
  after(ms: number, run: () => void): void
  block(ms: number): void
  report(happening: FactData): void
  /**
   * Reports an observation from inside a handler. This also runs any command that a `react` command has deferred until
   * the next handler call.
   */
  handle(happening: FactData): void
  nextId(): number
  /** Retains a received value so that it can be checked again later, and returns its ID. */
  keep(value: unknown): number
}
