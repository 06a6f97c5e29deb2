/**
 * The range of doubtful jobs: those that were stored before the server's latest start, as it may have forgotten who
 * received them.
 */
export class DoubtfulJobs {
  #upTo: Promise<number> = Promise.resolve(Infinity)
  /** Set while the connection is down. */
  #resolve: ((upTo: Promise<number>) => void) | undefined

  /** The last sequence number of the range. While the connection is down, it is pending. */
  get upTo(): Promise<number> {
    return this.#upTo
  }

  /** The client may report this several times before it is connected again. All jobs wait for the same promise. */
  disconnected(): void {
    if (this.#resolve !== undefined) return
    this.#upTo = new Promise((resolve) => (this.#resolve = resolve))
  }

  connected(upTo: Promise<number>): void {
    if (this.#resolve === undefined) this.#upTo = upTo
    else this.#resolve(upTo)
    this.#resolve = undefined
  }
}
