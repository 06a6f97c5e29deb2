import { AsyncResource } from 'node:async_hooks'
import type { Clock } from '../common/time/clock.js'

/** A timer, single or repeated. */
interface PeerTimer {
  readonly ms: number
  readonly run: () => void
  readonly repeats: boolean
  cancel: (() => void) | undefined
}

/**
 * Timers of a peer, which run only while it does. Delays count from the start. Repeated timers and single ones that
 * have not fired begin again with the next start.
 */
export class PeerTimers {
  readonly #clock: Clock
  readonly #timers = new Set<PeerTimer>()
  #running = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(ms: number, run: () => void, repeats: boolean): void {
    // As with setTimeout, the function keeps the async context of its caller.
    const timer: PeerTimer = { ms, run: AsyncResource.bind(run), repeats, cancel: undefined }
    this.#timers.add(timer)
    if (this.#running) this.#schedule(timer)
  }

  start(): void {
    this.#running = true
    for (const timer of this.#timers) this.#schedule(timer)
  }

  stop(): void {
    this.#running = false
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
