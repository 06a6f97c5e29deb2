/** Shuts down a process that has a dispatcher, using one `stop()` call or two overlapping ones. */
import type { Clock } from '../../lib/common/time/clock.js'
import type { Telepathine } from '../../lib/index.js'
import type { Dispatcher } from '../../lib/work/index.js'

/**
 * A step that shuts down a process. It calls the peer's `stop()` if `drainMS` is set, and otherwise the dispatcher's.
 */
export interface StopStep {
  readonly op: 'stop'
  readonly grace: number
  readonly drainMS?: number | undefined
  /**
   * A second, overlapping `stop()` call, which is made if the first is still in progress after `afterMs`. It stops the
   * dispatcher if the first call stopped the peer, and vice versa.
   */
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
 * Varies a `stop` step based on its index in the plan. Two in three steps call the peer's `stop()` instead of the
 * dispatcher's, and up to five in seven add a second, overlapping call.
 *
 * @param mayShorten whether the second call is allowed to end the grace period early
 */
export function withStopVariation<S extends StopStep>(stop: S, index: number, mayShorten = true): S {
  const drainMS = [undefined, 0, 100][index % 3]
  const second = secondStopVariants[index % secondStopVariants.length]
  const hasSecond = second !== undefined && (mayShorten || (second.grace ?? Infinity) >= stop.grace)
  return { ...stop, ...(drainMS !== undefined && { drainMS }), ...(hasSecond && { second }) }
}

/** The process to shut down. */
export interface StoppingProcess {
  readonly peer: Telepathine
  readonly work: Dispatcher
  readonly clock: Pick<Clock, 'after'>
  /**
   * Called for each `stop()` call. The process should keep accepting work for `drainMs`, and abort running work
   * `graceMs` after that.
   */
  onStopCalled(drainMs: number, graceMs: number): void
  /** Called for each `stop()` call that rejects. */
  onRejected: (error: unknown) => void
}

/** Performs a `stop` step, and resolves when both `stop()` calls have finished. */
export async function runStop({ grace, drainMS, second }: StopStep, process: StoppingProcess): Promise<void> {
  const { peer, work, clock, onRejected } = process
  let joined: Promise<void> | undefined
  const overlap = (): void => {
    process.onStopCalled(0, second?.grace ?? Infinity)
    joined = (drainMS === undefined ? peer : work).stop({ grace: second?.grace }).catch(onRejected)
  }
  const cancel = second && clock.after(second.afterMs, overlap)
  process.onStopCalled(drainMS ?? 0, grace)
  await (drainMS === undefined ? work.stop({ grace }) : peer.stop({ drainMS, grace })).catch(onRejected)
  cancel?.()
  await joined
}
