import { AsyncResource } from 'node:async_hooks'
import type { Clock } from '../common/time/clock.js'

/** A one-shot or repeating timer. */
interface PeerTimer {
  readonly ms: number
  readonly run: () => void
  readonly repeats: boolean
  cancel: (() => void) | undefined
}

/**
 * A peer's timers, which run only while the peer is running. If a timer is added before the peer starts, its delay is
 * measured from the start. After a restart, repeating timers and one-shot timers that haven't fired start over.
 */
export class PeerTimers {
  readonly #clock: Clock
  readonly #timers = new Set<PeerTimer>()
  #isRunning = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(ms: number, run: () => void, repeats: boolean): void {
    // As with `setTimeout`, the callback runs in the caller's async context.
    const timer: PeerTimer = { ms, run: AsyncResource.bind(run), repeats, cancel: undefined }
    this.#timers.add(timer)
    if (this.#isRunning) this.#schedule(timer)
  }

  start(): void {
    this.#isRunning = true
    for (const timer of this.#timers) this.#schedule(timer)
  }

  stop(): void {
    this.#isRunning = false
    for (const timer of this.#timers) timer.cancel?.()
  }

  #schedule(timer: PeerTimer): void {
    timer.cancel = this.#clock.after(timer.ms, () => {
      if (timer.repeats) this.#schedule(timer)
      else this.#timers.delete(timer)
      timer.run()
    })
  }
}
