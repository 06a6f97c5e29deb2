/**
 * Tracks which jobs were stored before the server last started. Any delivery of such a job may be a redelivery, because
 * the server may have forgotten who received it.
 */
export class PossibleRedeliveries {
  #lastSequence: Promise<number> = Promise.resolve(Infinity)
  /** Resolves the pending `lastSequence` promise. Set only while the connection is down. */
  #resolveLastSequence: ((lastSequence: Promise<number>) => void) | undefined

  /**
   * The sequence number of the last job stored before the server started. The promise is pending while the connection
   * is down.
   */
  get lastSequence(): Promise<number> {
    return this.#lastSequence
  }

  /**
   * Makes `lastSequence` pending until the next connection. The NATS client may report several disconnects before it
   * reconnects, so an already pending promise is kept.
   */
  onDisconnect(): void {
    if (this.#resolveLastSequence !== undefined) return
    this.#lastSequence = new Promise((resolve) => (this.#resolveLastSequence = resolve))
  }

  onConnect(lastSequence: Promise<number>): void {
    if (this.#resolveLastSequence === undefined) this.#lastSequence = lastSequence
    else this.#resolveLastSequence(lastSequence)
    this.#resolveLastSequence = undefined
  }
}
