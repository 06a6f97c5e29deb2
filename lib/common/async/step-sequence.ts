import { awaited, type Clock } from '../time/clock.js'
import { outsideRequest } from './context.js'
import { deferred } from './wait.js'

/** A step, which returns the promises to wait for before the next step. */
export type SequenceStep = () => readonly Promise<unknown>[] | void

/** Runs steps in order. Unlike an async function, it can be fast-forwarded to run all remaining steps synchronously. */
export class StepSequence {
  /** Resolves when `finalStep` has completed, or rejects with its error. */
  readonly ended: Promise<void>
  readonly #steps: SequenceStep[]
  readonly #finalStep: () => Promise<unknown>
  readonly #doneWaiting = deferred()
  readonly #cleanups: (() => void)[] = []
  #isDoneWaiting = false
  #result: Promise<unknown> | undefined

  constructor(clock: Clock, steps: readonly SequenceStep[], finalStep: () => Promise<unknown>) {
    this.#steps = [...steps]
    this.#finalStep = finalStep
    // Run outside the caller's async context. If a service handler started the sequence, the steps would otherwise be
    // aborted along with that handler.
    void outsideRequest(() => this.#run()).finally(() => this.fastForward())
    this.ended = awaited(clock, this.#doneWaiting.promise).then(async () => {
      this.fastForward()
      await this.#result
    })
  }

  /** Whether the sequence has stopped waiting, because all steps finished or {@link fastForward} was called. */
  get isDoneWaiting(): boolean {
    return this.#isDoneWaiting
  }

  /** Runs the remaining steps immediately without waiting for their promises, and then runs `finalStep`. */
  fastForward(): void {
    if (this.#isDoneWaiting) return
    this.#isDoneWaiting = true
    for (const step of this.#steps.splice(0)) void Promise.allSettled(step() ?? [])
    for (const cleanup of this.#cleanups) cleanup()
    this.#result = this.#finalStep()
    this.#doneWaiting.resolve()
  }

  /** Calls `cleanup` once all steps have finished or the sequence has been fast-forwarded. */
  onDoneWaiting(cleanup: () => void): void {
    if (this.#isDoneWaiting) cleanup()
    else this.#cleanups.push(cleanup)
  }

  async #run(): Promise<void> {
    // Yield first, so that the constructor returns and its caller can store this sequence before any step uses it.
    await Promise.resolve()
    while (this.#steps.length > 0) {
      const waits = this.#steps.shift()?.()
      if (waits) await Promise.allSettled(waits)
    }
  }
}
