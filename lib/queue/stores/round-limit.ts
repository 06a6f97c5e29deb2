import { type Deferred, deferred } from '../../common/async/wait.js'

const roundsMax = 1_000
const bytesMax = 4 << 20

/**
 * Limits the rounds that one store has at the engine. Otherwise a burst would be one long commit, or one long message
 * to the engine's thread, and hold up jobs, locks and other stores.
 */
export class RoundLimit {
  #rounds = 0
  #bytes = 0
  /**
   * The waiting rounds, as a queue of two stacks: the oldest is last in `#next`. Bounded by what the callers request at
   * a time.
   */
  #next: { readonly bytes: number; readonly turn: Deferred<void> }[] = []
  #later: { readonly bytes: number; readonly turn: Deferred<void> }[] = []

  /** Begins a round. Returns a promise if it must wait. */
  enter(bytes: number): Promise<void> | undefined {
    if (this.#isFull) {
      const turn = deferred()
      this.#later.push({ bytes, turn })
      return turn.promise
    }
    this.#rounds++
    this.#bytes += bytes
    return undefined
  }

  leave(bytes: number): void {
    this.#rounds--
    this.#bytes -= bytes
    while (!this.#isFull) {
      if (this.#next.length === 0) this.#next = this.#later.splice(0).reverse()
      const next = this.#next.pop()
      if (next === undefined) return
      void this.enter(next.bytes)
      next.turn.resolve()
    }
  }

  /** Rejects the waiting rounds. In an outage, each batch of them would otherwise sit out another timeout. */
  fail(error: unknown): void {
    for (const { turn } of [...this.#next.splice(0), ...this.#later.splice(0)]) turn.reject(error)
  }

  get #isFull(): boolean {
    return this.#rounds >= roundsMax || this.#bytes >= bytesMax
  }
}
