/** The interface between the CLI and the scenario runner. */
import type { Settings } from './scenarios/scenario.js'
import type { Film } from './watch/film.js'

/** The options that were given on the command line. */
export interface Request {
  /** Name of the scenario. */
  readonly scenario: string
  readonly settings: Settings
  /** Number of runs, which use consecutive random seeds. */
  readonly count: number
  /** Whether to search for a smaller run if one fails. */
  readonly shrink: boolean
  /** Whether to print one JSON object instead of text. */
  readonly json: boolean
  /** Plays an animation of each run before its results are printed. If undefined, runs aren't recorded. */
  readonly play?: ((film: Film) => Promise<void>) | undefined
  /** The SVG file to write the last run's chart to, or its animation if `play` is set. */
  readonly svg: string | undefined
  /** The part of the command before the scenario name, used to print commands that reproduce a run. */
  readonly command: string
}

/** Receives the output, line by line. */
export interface Output {
  /** Prints results. */
  print(line: string): void
  /** Logs progress, and the commands that reproduce failed runs. */
  log(line: string): void
}
