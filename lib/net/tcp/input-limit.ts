/** A socket, as far as the limit uses it. */
export interface Pausable {
  pause(): unknown
  resume(): unknown
}

/** A smaller read has emptied the system's buffer, so it needs no limit. TLS delivers up to 16 KiB at a time. */
export const largeReadBytes = 8 << 10

/** Input may take this share of the time that other work took. So a busy process still keeps up with its peers. */
const busyShare = 1 / 4

/**
 * Limits the time that input takes in one turn of the event loop. Node.js would read up to 2 MiB of each connection.
 * Each connection is still read in each turn, so a flood on one does not delay the heartbeats on another.
 */
export class InputLimit {
  readonly #turnMs: number
  readonly #now: () => number
  readonly #paused = new Set<Pausable>()
  /** Undefined before the first read of a turn. */
  #turn: { readonly beganAt: number; readonly allowedMs: number; spentMs: number } | undefined

  constructor(turnMs: number, now: () => number) {
    this.#turnMs = turnMs
    this.#now = now
  }

  /** Handles a read. If the time of this turn is then used up, the socket waits for the next one. */
  run(socket: Pausable, handle: () => void): void {
    const turn = (this.#turn ??= this.#beginTurn(0))
    const before = this.#now()
    handle()
    turn.spentMs += this.#now() - before
    if (turn.spentMs < turn.allowedMs) return
    this.#paused.add(socket)
    socket.pause()
  }

  #beginTurn(otherWorkMs: number) {
    const allowedMs = Math.max(this.#turnMs, otherWorkMs * busyShare)
    const turn = { beganAt: this.#now(), allowedMs, spentMs: 0 }
    setImmediate(() => this.#endTurn(this.#now() - turn.beganAt - turn.spentMs))
    return turn
  }

  #endTurn(otherWorkMs: number): void {
    this.#turn = this.#paused.size === 0 ? undefined : this.#beginTurn(otherWorkMs)
    for (const socket of this.#paused) socket.resume()
    this.#paused.clear()
  }
}
