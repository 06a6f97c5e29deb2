/**
 * Every shutdown runs the same steps on a set of layers: stop accepting work, wait until they are idle or the grace
 * period ends, abort what remains, and clean up. A peer's shutdown covers all layers, and a layer's covers that layer
 * and the layers built on it.
 */
import { outsideRequest } from '../../common/async/context.js'
import { TimeLimit } from '../../common/async/time-limit.js'
import { deferred, raceTimeout, sleep } from '../../common/async/wait.js'
import { awaited, withRealTimers, type Clock } from '../../common/time/clock.js'
import type { ShutdownHooks } from './hooks.js'

/** Shutdown has to poll, because an idle layer can receive new work from another layer. */
const pollIntervalMs = 10

/** One run of the shutdown steps. */
export class Shutdown {
  readonly grace: TimeLimit
  readonly #clock: Clock
  readonly #layers: () => readonly ShutdownHooks[]
  readonly #done = deferred()
  readonly #skip = new AbortController()

  constructor(clock: Clock, layers: () => readonly ShutdownHooks[]) {
    this.grace = new TimeLimit(clock)
    this.#clock = clock
    this.#layers = layers
  }

  covers(layer: ShutdownHooks): boolean {
    return this.#layers().includes(layer)
  }

  /** Runs `steps` outside the caller's async context. A handler that called `stop()` would otherwise abort them. */
  run(steps: () => Promise<void>): void {
    const done = outsideRequest(steps)
    void awaited(this.#clock, done)
      .then(() => {
        this.skipWaits()
        return done
      })
      .then(this.#done.resolve, this.#done.reject)
  }

  /** Resolves when the steps have finished. It exists before they run, because a step can lead to another `stop()`. */
  get done(): Promise<void> {
    return this.#done.promise
  }

  /** Lets the remaining steps run without waiting for anything. */
  skipWaits(): void {
    this.grace.shorten(0)
    this.#skip.abort()
  }

  /** @param hasOtherWork whether there is work to wait for that the layers' `isBusy` hooks don't report */
  async finishWork(hasOtherWork: () => boolean): Promise<void> {
    const isBusy = (): boolean => hasOtherWork() || this.#layers().some((layer) => layer.isBusy?.())
    for (const layer of this.#layers()) layer.stopAcceptingWork?.()
    await this.waitWhile(() => {
      if (!isBusy()) for (const layer of this.#layers()) layer.onAllIdle?.()
      return isBusy()
    })
    this.abortWork()
  }

  abortWork(): void {
    for (const layer of this.#layers()) layer.abortWork?.()
  }

  /** Resolves when `isBusy` returns false or the grace period ends. */
  waitWhile(isBusy: () => boolean): Promise<void> {
    return pollWhile(this.#clock, () => !this.grace.isOver && isBusy(), this.grace.cutSignal)
  }

  /**
   * All layers complete a step before the next starts, so that no layer is closed while another still needs it. If
   * there is nothing to wait for, `last` runs synchronously.
   */
  async cleanUp(limitMs: number, closes: boolean, last?: () => Promise<void>): Promise<void> {
    const endsAt = this.#clock.now() + limitMs
    for (const step of ['handOffState', 'flush', ...(closes ? ['close' as const] : [])] as const) {
      const leftMs = Math.max(0, endsAt - this.#clock.now())
      const waits = this.#layers().flatMap((layer) => layer[step]?.(leftMs) ?? [])
      if (waits.length > 0) await raceTimeout(this.#clock, leftMs, Promise.allSettled(waits), this.#skip.signal)
    }
    const exits = closes ? this.#layers().flatMap((layer) => layer.killProcesses?.() ?? []) : []
    await last?.()
    await Promise.all(exits)
  }
}

/** Resolves when `condition` returns false or the signal is aborted, even if a test's fake timers never fire. */
export async function pollWhile(clock: Clock, condition: () => boolean, signal?: AbortSignal): Promise<void> {
  const isWaiting = (): boolean => signal?.aborted !== true && condition()
  while (isWaiting()) await sleep(withRealTimers(clock), pollIntervalMs, signal)
}
