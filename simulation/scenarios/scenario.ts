import type { Violation } from '../checks/checker.js'
import type { Scale } from '../report/axis.js'
import type { FaultResults } from '../report/fault-table.js'
import type { ScenarioMetrics } from '../report/labels.js'
import type { ScenarioInfo } from './choices.js'
import type { CueListener } from './cues.js'

/** Settings of a run. For undefined values, the scenario has its own defaults. */
export interface Settings {
  readonly seed: number
  readonly peers: number | undefined
  /** Share of datagrams that get lost, 0 .. 1. */
  readonly loss: number | undefined
  readonly latencyMs: readonly [number, number] | undefined
  /** Number of updates, crashes or joins, depending on the scenario. */
  readonly times: number | undefined
  /** Duration of the measurement, virtual seconds. */
  readonly seconds: number | undefined
  /** Share of the peers that stall from time to time, 0 .. 1. */
  readonly pausing: number | undefined
  /** chaos, dispatch: most steps to carry out. */
  readonly steps: number | undefined
  /** chaos, dispatch: kinds of step to omit. */
  readonly without: readonly string[]
  /** chaos, dispatch: folder of another release's package, which half of the peers run. */
  readonly beside: string | undefined
}

/** Command line options for {@link Settings.times}. A scenario has at most one of them. */
export const timesOptions: readonly string[] = ['updates', 'crashes', 'joins']

/** Result of a run. */
export interface Outcome {
  /** The scenario's own figures, in the order of the output. */
  readonly figures: ScenarioMetrics
  /** gray: the figures of each fault. */
  readonly faults?: readonly FaultResults[]
  readonly violations: readonly Violation[]
  /** Whether the cluster reached the state that the scenario demands at the end. */
  readonly isConverged: boolean
  readonly virtualMs: number
  readonly trace: string
  /** Progress over time for the chart, for example the share of peers that have an update: `[ms, share]`. */
  readonly curve: readonly (readonly [number, number])[]
}

/** Receives progress messages of a long run. */
export type ProgressLogger = (line: string) => void

/** A simulated situation, with its measurements. */
export interface Scenario extends ScenarioInfo {
  /** What {@link Outcome.curve} shows. */
  readonly chartTitle: string
  /** Scale of the chart's time axis; default `linear`. */
  readonly chartScale?: Scale
  run(settings: Settings, progress: ProgressLogger, onCue?: CueListener): Outcome | Promise<Outcome>
}
