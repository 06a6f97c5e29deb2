import type { Release } from '../../../simulation/release.js'
import type { FactData } from '../facts.js'

/** What the calls need of their program and process. */
export interface CallHost {
  readonly release: Pick<Release, 'Dispatcher'>
  after(ms: number, run: () => void): void
  block(ms: number): void
  report(happening: FactData): void
  /** Reports from a handler, and runs the command that waits for one. */
  handle(happening: FactData): void
  nextId(): number
  /** Holds on to a value, and returns its number. */
  keep(value: unknown): number
}
