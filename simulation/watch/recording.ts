import { formatWithUnit } from '../report/labels.js'
import type { CueListener } from '../scenarios/cues.js'
import type { Outcome } from '../scenarios/scenario.js'
import { ConvergeRecorder } from './converge.js'
import { CrashRecorder } from './crash.js'
import type { Film } from './film.js'
import { JoinRecorder } from './join.js'
import { PartitionRecorder } from './partition.js'
import type { Recorder } from './episode-builder.js'

const recorders: Readonly<Record<string, new () => Recorder>> = {
  converge: ConvergeRecorder,
  crash: CrashRecorder,
  partition: PartitionRecorder,
  join: JoinRecorder,
}

/**
 * Records an animation of one run. It can only be played after the run has finished, because the playback speed at each
 * moment depends on later events.
 */
export class Recording {
  readonly #recorder: Recorder

  /** @throws RangeError if the scenario has no recorder */
  constructor(scenario: string) {
    const Found = recorders[scenario]
    if (Found === undefined) {
      throw new RangeError(`scenario must be one of ${Object.keys(recorders).join(', ')}, got ${scenario}`)
    }
    this.#recorder = new Found()
  }

  /** Pass this to the scenario, which calls it before each action. */
  readonly onCue: CueListener = (cue) => this.#recorder.cue(cue)

  /** Returns the animation. Call this after the run has finished. */
  film(seed: number, { figures }: Outcome): Film {
    const episode = this.#recorder.finish()
    const settings = [
      formatWithUnit(Number(figures.peers), 'peers'),
      formatWithUnit(Number(figures.loss), '% loss'),
      `random seed ${seed}`,
    ]
    return { ...episode, title: this.#recorder.title, subtitle: `${settings.join(', ')}; ${episode.part}` }
  }
}
