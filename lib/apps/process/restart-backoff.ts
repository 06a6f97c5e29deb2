/** Pause before a restart: 0.5 s after the first crash, doubled with each further one, up to a minute. */
const minRestartDelayMs = 500
const maxRestartDelayMs = 60_000
/** After this uptime an app is healthy: its next crash counts as the first. */
const healthyUptimeMs = 60_000

/** Calculates the pause before a crashed app is restarted. */
export class RestartBackoff {
  #crashes = 0

  /**
   * Counts a crash and returns the pause in milliseconds.
   *
   * @param upMs uptime of the app
   * @param isUseful whether the app completed a task in that time, which makes a quick restart worthwhile
   */
  recordCrash(uptimeMs: number, hasCompletedTask = false): number {
    this.#crashes = hasCompletedTask || uptimeMs >= healthyUptimeMs ? 1 : this.#crashes + 1
    return Math.min(maxRestartDelayMs, minRestartDelayMs * 2 ** (this.#crashes - 1))
  }
}
