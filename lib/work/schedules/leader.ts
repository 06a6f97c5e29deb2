import { createDebug } from '../../common/debug.js'
import type { Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import type { LockHold, Locks } from '../../queue/locks.js'

const log = createDebug('telepathine:work')

/** Pause after a leader's function has ended or the engine has failed, so that another peer gets its turn. */
const againMs = 1_000

export interface LeaderParts {
  readonly name: string
  readonly act: (hold: LockHold) => unknown
  readonly locks: Locks
  readonly clock: Clock
  /** Called with what the function throws, except once its signal has aborted. */
  readonly failed: (thrown: unknown) => void
}

/** Runs a function while this peer leads, which one peer of the cluster does at a time. */
export class Leader {
  readonly #parts: LeaderParts
  /** Ends the current campaign; undefined between two. */
  #controller: AbortController | undefined
  #ended: Promise<void> = Promise.resolve()

  constructor(parts: LeaderParts) {
    this.#parts = parts
  }

  /** Waits for its turn, runs the function, and so on until {@link Leader.stop}. */
  start(): void {
    if (this.#controller !== undefined) return
    const { signal } = (this.#controller = new AbortController())
    // the function of the last campaign may not have ended
    this.#ended = this.#ended.then(() => this.#campaign(signal))
  }

  /** Resolves when the function has ended and another peer can lead. */
  stop(why: string): Promise<void> {
    this.#controller?.abort(new TelepathineError('ERR_STOPPED', why))
    this.#controller = undefined
    return this.#ended
  }

  async #campaign(signal: AbortSignal): Promise<void> {
    const { name, locks } = this.#parts
    while (!signal.aborted) {
      try {
        await locks.hold(`lead ${name}`, (hold) => this.#lead(hold), { waitMs: Infinity, signal })
      } catch (error) {
        log('%s: %O', name, error)
      }
      if (!signal.aborted) await this.#pause(signal)
    }
  }

  async #lead(hold: LockHold): Promise<void> {
    const { act, failed } = this.#parts
    try {
      await act(hold)
    } catch (error) {
      if (!hold.signal.aborted) failed(error)
    }
  }

  #pause(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const end = (): void => {
        cancelTimer()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const cancelTimer = this.#parts.clock.after(againMs, end)
      signal.addEventListener('abort', end)
    })
  }
}
