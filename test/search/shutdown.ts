/** The stops of a process with a dispatcher, of which two may overlap. */
import type { Clock } from '../../lib/common/time/clock.js'
import type { Telepathine } from '../../lib/index.js'
import type { Dispatcher } from '../../lib/work/index.js'

/** One call of the peer if it has `drainMS`, and else one of the dispatcher. */
export interface StopStep {
  readonly op: 'stop'
  readonly grace: number
  readonly drainMS?: number | undefined
  /** The other of the two stops too, if the first call is still under way after this time. */
  readonly second?: { readonly afterMs: number; readonly grace?: number } | undefined
}

const secondStopVariants: readonly StopStep['second'][] = [
  undefined,
  { afterMs: 0 },
  { afterMs: 50, grace: 0 },
  undefined,
  { afterMs: 50 },
  { afterMs: 0, grace: 60_000 },
  { afterMs: 150, grace: 100 },
]

/**
 * Varies a stop by its place in the plan. Two of three begin at the peer, and five of seven overlap with a second.
 *
 * @param mayShorten whether the second may end the grace early
 */
export function varyStop<S extends StopStep>(stop: S, index: number, mayShorten = true): S {
  const drainMS = [undefined, 0, 100][index % 3]
  const second = secondStopVariants[index % secondStopVariants.length]
  const hasSecond = second !== undefined && (mayShorten || (second.grace ?? Infinity) >= stop.grace)
  return { ...stop, ...(drainMS !== undefined && { drainMS }), ...(hasSecond && { second }) }
}

/** A process that stops. */
export interface StoppingProcess {
  readonly peer: Telepathine
  readonly work: Dispatcher
  readonly clock: Pick<Clock, 'after'>
  /** A stop is called. It takes work for `drainMs`, and aborts the work `graceMs` after that. */
  called(drainMs: number, graceMs: number): void
}

/** Resolves when both calls have ended. */
export async function runStop({ grace, drainMS, second }: StopStep, process: StoppingProcess): Promise<void> {
  const { peer, work, clock } = process
  let joined: Promise<void> | undefined
  const overlap = (): void => {
    process.called(0, second?.grace ?? Infinity)
    joined = (drainMS === undefined ? peer : work).stop({ grace: second?.grace })
  }
  const cancel = second && clock.after(second.afterMs, overlap)
  process.called(drainMS ?? 0, grace)
  await (drainMS === undefined ? work.stop({ grace }) : peer.stop({ drainMS, grace }))
  cancel?.()
  await joined
}
