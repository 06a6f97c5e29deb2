import { AsyncResource } from 'node:async_hooks'
import type { Clock } from '../common/time/clock.js'

/** A timer, single or repeated. */
interface Job {
  readonly ms: number
  readonly run: () => void
  readonly repeats: boolean
  cancel: (() => void) | undefined
}

/**
 * Timers of a peer, which run only while it does. Delays count from the start. Repeated timers and single ones that
 * have not fired begin again with the next start.
 */
export class Agenda {
  readonly #clock: Clock
  readonly #jobs = new Set<Job>()
  #running = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(ms: number, run: () => void, repeats: boolean): void {
    // As with setTimeout, the function keeps the async context of its caller.
    const job: Job = { ms, run: AsyncResource.bind(run), repeats, cancel: undefined }
    this.#jobs.add(job)
    if (this.#running) this.#arm(job)
  }

  start(): void {
    this.#running = true
    for (const job of this.#jobs) this.#arm(job)
  }

  stop(): void {
    this.#running = false
    for (const job of this.#jobs) job.cancel?.()
  }

  #arm(job: Job): void {
    job.cancel = this.#clock.after(job.ms, () => {
      if (job.repeats) this.#arm(job)
      else this.#jobs.delete(job)
      job.run()
    })
  }
}
