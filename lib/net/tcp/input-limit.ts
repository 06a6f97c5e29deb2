/** A socket, as far as the limit uses it. */
export interface Pausable {
  pause(): unknown
  resume(): unknown
  unshift(bytes: Buffer): void
}

/** Processes some of a connection's bytes, and returns how many bytes decompression added to them. */
export type ReadHandler = (bytes: Buffer) => number

interface IterationBudget {
  readonly startedAt: number
  readonly allowedMs: number
  spentMs: number
}

/** A smaller read has emptied the system's buffer, so it needs no limit. TLS delivers up to 16 KiB at a time. */
export const largeReadBytes = 8 << 10

/** A read of 64 KiB can hold thousands of small entries, so the time is checked after each piece. */
const pieceBytes = 16 << 10

/**
 * Input may take this share of the time that other work took in each of the last two turns. So a busy process still
 * keeps up with its peers, and a single pause changes nothing.
 */
const busyInputRatio = 1 / 4

/** Input that took this multiple of its time waits a whole turn. Code that runs for the first time is that slow. */
const overrunFactor = 2

/**
 * Limits the time that input takes in one turn of the event loop. Node.js would read up to 2 MiB of each connection.
 * Each connection is still read in each turn, so a flood on one does not delay the heartbeats on another.
 */
export class InputLimit {
  readonly #baseBudgetMs: number
  readonly #now: () => number
  readonly #paused = new Set<Pausable>()
  /** The time of other work in the previous turn, if input had to wait in it. */
  #otherWorkMs = 0
  /** Undefined before the first read of a turn. */
  #budget: IterationBudget | undefined

  constructor(baseBudgetMs: number, now: () => number) {
    this.#baseBudgetMs = baseBudgetMs
    this.#now = now
  }

  /**
   * Handles a read. If the time of this turn is then used up, the rest waits for the next one.
   *
   * @param expansion the factor by which decompression can enlarge the bytes. Pieces are measured after decompression.
   */
  run(socket: Pausable, bytes: Buffer, handle: ReadHandler, expansion = 1): void {
    const budget = (this.#budget ??= this.#startIteration(0))
    let at = 0
    let savedBytes = 0
    do {
      const before = this.#now()
      for (const end = at + pieceBytes; at < bytes.length && at + savedBytes < end;) {
        savedBytes += handle(bytes.subarray(at, (at += pieceBytes / expansion)))
      }
      budget.spentMs += this.#now() - before
    } while (at < bytes.length && savedBytes === 0 && budget.spentMs < budget.allowedMs)
    if (savedBytes === 0 && budget.spentMs < budget.allowedMs) return
    socket.pause()
    if (at < bytes.length) socket.unshift(bytes.subarray(at))
    if (savedBytes === 0) this.#paused.add(socket)
    else this.#resumeAfterListeners(socket, budget)
  }

  /**
   * Map listeners run in a microtask after the read, and a whole compressed read would give them up to eight times as
   * many entries in one batch. They therefore run after each decompressed piece, and use up the time for input.
   */
  #resumeAfterListeners(socket: Pausable, budget: IterationBudget): void {
    const before = this.#now()
    void Promise.resolve().then(() => {
      budget.spentMs += this.#now() - before
      if (budget.spentMs < budget.allowedMs) socket.resume()
      else this.#paused.add(socket)
    })
  }

  #startIteration(otherWorkMs: number): IterationBudget {
    const allowedMs = Math.max(this.#baseBudgetMs, otherWorkMs * busyInputRatio)
    const budget = { startedAt: this.#now(), allowedMs, spentMs: 0 }
    setImmediate(() => {
      const restMs = this.#now() - budget.startedAt - budget.spentMs
      // A socket that resumes now is read before any timer runs, which would lengthen the same turn.
      if (budget.spentMs > overrunFactor * allowedMs) setImmediate(() => this.#endIteration(restMs))
      else this.#endIteration(restMs)
    })
    return budget
  }

  #endIteration(otherWorkMs: number): void {
    const hasWaited = this.#paused.size > 0
    this.#budget = hasWaited ? this.#startIteration(Math.min(otherWorkMs, this.#otherWorkMs)) : undefined
    this.#otherWorkMs = hasWaited ? otherWorkMs : 0
    for (const socket of this.#paused) socket.resume()
    this.#paused.clear()
  }
}
