/** The socket methods that {@link InputLimit} uses. */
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

/**
 * Only reads of at least this size are subject to the time budget, because a smaller read means that the OS buffer is
 * now empty. The value is below 16 KiB, which is the most that TLS delivers in one read.
 */
export const largeReadBytes = 8 << 10

/**
 * A read is processed in pieces of this size, with a time check after each, because 64 KiB can hold thousands of small
 * entries.
 */
const bytesPerTimeCheck = 16 << 10

/**
 * In a busy process, the input time budget grows to this fraction of the time spent on other work, so that the process
 * keeps up with its peers. The shorter of the last two event loop iterations is used, so a single long iteration has no
 * effect.
 */
const inputToOtherWorkRatio = 1 / 4

/**
 * If input processing exceeds its time budget by this factor, reading pauses for a whole event loop iteration. Such an
 * overrun can happen when code runs for the first time and hasn't been optimized yet.
 */
const budgetOverrunFactor = 2

/**
 * Limits the time spent processing input in one event loop iteration, in which Node.js would otherwise read up to 2 MiB
 * per connection. Each connection still gets at least one read before it is paused, so a flood on one doesn't delay
 * heartbeats on another.
 */
export class InputLimit {
  readonly #baseBudgetMs: number
  readonly #now: () => number
  readonly #pausedSockets = new Set<Pausable>()
  /**
   * The time spent on work other than input in the previous event loop iteration, or 0 if no socket was paused in it.
   */
  #otherWorkMs = 0
  /** The current iteration's budget, which is undefined until its first read. */
  #budget: IterationBudget | undefined

  constructor(baseBudgetMs: number, now: () => number) {
    this.#baseBudgetMs = baseBudgetMs
    this.#now = now
  }

  /**
   * Processes a read. Once this iteration's budget is used up, the remaining bytes wait for the next iteration.
   *
   * @param expansion the factor by which decompression can enlarge the bytes. Pieces are measured after decompression.
   */
  run(socket: Pausable, bytes: Buffer, handle: ReadHandler, expansion = 1): void {
    const budget = (this.#budget ??= this.#startIteration(0))
    let at = 0
    let savedBytes = 0
    do {
      const before = this.#now()
      for (const end = at + bytesPerTimeCheck; at < bytes.length && at + savedBytes < end;) {
        savedBytes += handle(bytes.subarray(at, (at += bytesPerTimeCheck / expansion)))
      }
      budget.spentMs += this.#now() - before
    } while (at < bytes.length && savedBytes === 0 && budget.spentMs < budget.allowedMs)
    if (savedBytes === 0 && budget.spentMs < budget.allowedMs) return
    socket.pause()
    if (at < bytes.length) socket.unshift(bytes.subarray(at))
    if (savedBytes === 0) this.#pausedSockets.add(socket)
    else this.#resumeAfterListeners(socket, budget)
  }

  /**
   * Resumes a socket after the shared map listeners have handled the data that was just read, and adds their run time
   * to the time spent on input. These listeners run in a microtask. Without the pause, a compressed read would pass
   * them up to eight times as many entries in one batch.
   */
  #resumeAfterListeners(socket: Pausable, budget: IterationBudget): void {
    const before = this.#now()
    void Promise.resolve().then(() => {
      budget.spentMs += this.#now() - before
      if (budget.spentMs < budget.allowedMs) socket.resume()
      else this.#pausedSockets.add(socket)
    })
  }

  #startIteration(otherWorkMs: number): IterationBudget {
    const allowedMs = Math.max(this.#baseBudgetMs, otherWorkMs * inputToOtherWorkRatio)
    const budget = { startedAt: this.#now(), allowedMs, spentMs: 0 }
    setImmediate(() => {
      const restMs = this.#now() - budget.startedAt - budget.spentMs
      // After a large overrun, wait one more iteration before resuming the sockets. Otherwise they would be read again
      // before any timer runs, which would keep the event loop blocked for even longer.
      if (budget.spentMs > budgetOverrunFactor * allowedMs) setImmediate(() => this.#endIteration(restMs))
      else this.#endIteration(restMs)
    })
    return budget
  }

  #endIteration(otherWorkMs: number): void {
    const hasWaited = this.#pausedSockets.size > 0
    this.#budget = hasWaited ? this.#startIteration(Math.min(otherWorkMs, this.#otherWorkMs)) : undefined
    this.#otherWorkMs = hasWaited ? otherWorkMs : 0
    for (const socket of this.#pausedSockets) socket.resume()
    this.#pausedSockets.clear()
  }
}
