/**
 * The range of doubtful jobs: those that were stored before the server's latest start, as it may have forgotten who
 * received them.
 */
export class PossibleRedeliveries {
  #lastSequence: Promise<number> = Promise.resolve(Infinity)
  /** Set while the connection is down. */
  #resolve: ((lastSequence: Promise<number>) => void) | undefined

  /** The last sequence number of the range. While the connection is down, it is pending. */
  get lastSequence(): Promise<number> {
    return this.#lastSequence
  }

  /** The client may report this several times before it is connected again. All jobs wait for the same promise. */
  onDisconnect(): void {
    if (this.#resolve !== undefined) return
    this.#lastSequence = new Promise((resolve) => (this.#resolve = resolve))
  }

  onConnect(lastSequence: Promise<number>): void {
    if (this.#resolve === undefined) this.#lastSequence = lastSequence
    else this.#resolve(lastSequence)
    this.#resolve = undefined
  }
}
