import { type Deferred, deferred } from '../../common/async/wait.js'
import { type Connection, queueError } from './connection.js'
import { DroppedError, type Seat } from './seats.js'

/** After a failure that took this long, waiting statements fail too, instead of each timing out in turn. */
const slowFailureMs = 1_000

/** The statements that take turns on one seat. Every failure is `ERR_QUEUE`. */
export class Lane {
  readonly #seat: Seat
  /** Statements that wait for the connection, by kind. Bounded by what the callers request at a time. */
  readonly #waiting = new Map<string, Deferred<void>[]>()
  #isBusy = false

  constructor(seat: Seat) {
    this.#seat = seat
  }

  /**
   * Lends the connection. The time limit begins with the caller's turn, so a burst of calls is only slow. The kinds
   * take turns, so a burst of one kind does not hold up the others.
   */
  async use<T>(kind: string, limitMs: number, act: (connection: Connection) => Promise<T>): Promise<T> {
    if (this.#isBusy) {
      const turn = deferred()
      const line = this.#waiting.get(kind) ?? []
      line.push(turn)
      this.#waiting.set(kind, line)
      await turn.promise
    }
    this.#isBusy = true
    const beganAt = performance.now()
    try {
      return await this.#seat.use(limitMs, act)
    } catch (cause) {
      const error = queueError(cause)
      if (performance.now() - beganAt > slowFailureMs && !(cause instanceof DroppedError)) {
        // An error from the server, such as a lock timeout, fails only waiting statements of the same kind.
        for (const failed of isFromServer(cause) ? [kind] : this.#waiting.keys()) {
          for (const { reject } of this.#waiting.get(failed) ?? []) reject(error)
          this.#waiting.delete(failed)
        }
      }
      throw error
    } finally {
      this.#passOn()
    }
  }

  #passOn(): void {
    const [next] = this.#waiting
    this.#isBusy = next !== undefined
    if (next === undefined) return
    const [kind, line] = next
    line.shift()?.resolve()
    this.#waiting.delete(kind)
    if (line.length > 0) this.#waiting.set(kind, line)
  }
}

function isFromServer(cause: unknown): boolean {
  return cause instanceof Error && 'severity' in cause
}
