/** Pause before a restart: 0.5 s after the first crash, doubled with each further one, up to a minute. */
const pauseMinMs = 500
const pauseMaxMs = 60_000
/** After this uptime an app is healthy: its next crash counts as the first. */
const healthyMs = 60_000

/** Calculates the pause before a crashed app is restarted. */
export class RestartBackoff {
  #crashes = 0

  /**
   * Counts a crash and returns the pause in milliseconds.
   *
   * @param upMs uptime of the app
   * @param isUseful whether the app completed a task in that time, which makes a quick restart worthwhile
   */
  crashed(upMs: number, isUseful = false): number {
    this.#crashes = isUseful || upMs >= healthyMs ? 1 : this.#crashes + 1
    return Math.min(pauseMaxMs, pauseMinMs * 2 ** (this.#crashes - 1))
  }
}
