import type { Violation } from '../checks/checker.js'
import type { Scale } from '../report/axis.js'
import type { FaultResults } from '../report/fault-table.js'
import type { ScenarioMetrics } from '../report/labels.js'
import type { ScenarioInfo } from './choices.js'
import type { CueListener } from './cues.js'

/** The settings for a run. Each scenario has its own defaults for undefined values. */
export interface Settings {
  readonly seed: number
  readonly peers: number | undefined
  /** The fraction of datagrams that are lost, from 0 to 1. */
  readonly loss: number | undefined
  readonly latencyMs: readonly [number, number] | undefined
  /** Number of updates, crashes or joins, depending on the scenario. */
  readonly times: number | undefined
  /** The duration of the measurement, in virtual seconds. */
  readonly seconds: number | undefined
  /** The fraction of peers that stall from time to time, from 0 to 1. */
  readonly pausing: number | undefined
  /** Maximum number of steps. Used by the chaos and dispatch scenarios. */
  readonly steps: number | undefined
  /** The kinds of step to omit. Used by the chaos and dispatch scenarios. */
  readonly without: readonly string[]
  /** The package directory of another release, which about half of the peers run in scenarios with random faults. */
  readonly beside: string | undefined
}

/** The CLI options that set {@link Settings.times}. A scenario accepts at most one of them. */
export const repeatCountOptions: readonly string[] = ['updates', 'crashes', 'joins']

/** Result of a run. */
export interface Outcome {
  /** The scenario's own metrics, in output order. */
  readonly figures: ScenarioMetrics
  /** The results for each fault. Only the `gray` scenario sets this. */
  readonly faults?: readonly FaultResults[]
  readonly violations: readonly Violation[]
  /** Whether the cluster reached the final state that the scenario requires. */
  readonly isConverged: boolean
  readonly virtualMs: number
  readonly trace: string
  /** The chart's data as `[ms, fraction]` points, such as the fraction of peers that have received an update. */
  readonly curve: readonly (readonly [number, number])[]
}

/** Receives progress messages during a long run. */
export type ProgressLogger = (line: string) => void

/** A simulation that the CLI can run, and that reports its own measurements. */
export interface Scenario extends ScenarioInfo {
  /** The title of the chart that plots {@link Outcome.curve}. */
  readonly chartTitle: string
  /** The scale of the chart's time axis. Defaults to `linear`. */
  readonly chartScale?: Scale
  run(settings: Settings, progress: ProgressLogger, onCue?: CueListener): Outcome | Promise<Outcome>
}
