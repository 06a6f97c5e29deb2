import { awaited, type Clock } from '../time/clock.js'
import { outsideRequest } from './context.js'
import { deferred } from './wait.js'

/** Returns the promises that the next step waits for. */
export type SequenceStep = () => readonly Promise<unknown>[] | void

/** Runs steps one after another. Unlike an async function, it can be made to run all the rest at once. */
export class StepSequence {
  /** Settles like `last`. */
  readonly ended: Promise<void>
  readonly #steps: SequenceStep[]
  readonly #finalStep: () => Promise<unknown>
  readonly #waitsEnded = deferred()
  readonly #cleanups: (() => void)[] = []
  #isDoneWaiting = false
  #result: Promise<unknown> | undefined

  constructor(clock: Clock, steps: readonly SequenceStep[], finalStep: () => Promise<unknown>) {
    this.#steps = [...steps]
    this.#finalStep = finalStep
    // In the caller's context, the steps would be aborted together with a handler that has begun them.
    void outsideRequest(() => this.#run()).finally(() => this.fastForward())
    this.ended = awaited(clock, this.#waitsEnded.promise).then(async () => {
      this.fastForward()
      await this.#result
    })
  }

  /** Whether the waits are over, by themselves or through {@link cut}. */
  get isDoneWaiting(): boolean {
    return this.#isDoneWaiting
  }

  /** Runs the remaining steps now, without their waits, and then `last`. */
  fastForward(): void {
    if (this.#isDoneWaiting) return
    this.#isDoneWaiting = true
    for (const step of this.#steps.splice(0)) void Promise.allSettled(step() ?? [])
    for (const cleanup of this.#cleanups) cleanup()
    this.#result = this.#finalStep()
    this.#waitsEnded.resolve()
  }

  /** Calls `cleanup` when the waits are over. */
  onDoneWaiting(cleanup: () => void): void {
    if (this.#isDoneWaiting) cleanup()
    else this.#cleanups.push(cleanup)
  }

  async #run(): Promise<void> {
    // A step may call the owner of this sequence, which must have stored it by then.
    await Promise.resolve()
    while (this.#steps.length > 0) {
      const waits = this.#steps.shift()?.()
      if (waits) await Promise.allSettled(waits)
    }
  }
}
