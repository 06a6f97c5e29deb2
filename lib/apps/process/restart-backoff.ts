/**
 * The restart delay starts at `minRestartDelayMs`, and doubles with each consecutive crash up to `maxRestartDelayMs`.
 */
const minRestartDelayMs = 500
const maxRestartDelayMs = 60_000
/** An app that stays up this long is considered healthy, and its backoff is reset. */
const healthyUptimeMs = 60_000

/** Calculates the delay before a crashed app is restarted. */
export class RestartBackoff {
  #consecutiveCrashes = 0

  /**
   * Records a crash and returns the restart delay, in milliseconds.
   *
   * @param uptimeMs how long the app ran before it crashed
   * @param hasCompletedTask whether the app completed a task in that time, which makes a quick restart worthwhile
   */
  recordCrash(uptimeMs: number, hasCompletedTask = false): number {
    this.#consecutiveCrashes = hasCompletedTask || uptimeMs >= healthyUptimeMs ? 1 : this.#consecutiveCrashes + 1
    return Math.min(maxRestartDelayMs, minRestartDelayMs * 2 ** (this.#consecutiveCrashes - 1))
  }
}
