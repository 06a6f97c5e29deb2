import type { Clock } from '../../common/time/clock.js'

/** A clock for one host. All its timers are canceled when the host stops, so none of them outlives the peer. */
export class HostClock implements Clock {
  readonly #clock: Clock
  /** The cancel functions of the pending timers, or undefined after {@link end} has been called. */
  #cancelCallbacks: Set<() => void> | undefined = new Set()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  now(): number {
    return this.#clock.now()
  }

  wall(): number {
    return this.#clock.wall()
  }

  after(ms: number, run: () => void): () => void {
    return this.#track((fire) => this.#clock.after(ms, fire), run)
  }

  soon(run: () => void): () => void {
    return this.#track((fire) => this.#clock.soon(fire), run)
  }

  /** Cancels all pending timers, and ignores any that are set later. */
  end(): void {
    for (const cancel of this.#cancelCallbacks ?? []) cancel()
    this.#cancelCallbacks = undefined
  }

  #track(set: (fire: () => void) => () => void, run: () => void): () => void {
    const cancels = this.#cancelCallbacks
    if (cancels === undefined) return () => undefined
    const cancel = set(() => {
      cancels.delete(cancel)
      run()
    })
    cancels.add(cancel)
    return () => {
      if (cancels.delete(cancel)) cancel()
    }
  }
}
