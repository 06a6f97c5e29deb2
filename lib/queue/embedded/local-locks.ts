import { retry } from '../../common/async/retry.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineLock, LockRequest } from '../engine.js'
import type { LockTable, LockUser } from './lock-table.js'
import type { Step } from './writer.js'

/** The delay before retrying a failed lock release. */
const againMs = 1_000

export interface LocalLocksDeps {
  readonly table: LockTable
  readonly clock: Clock
  /** The id of this process. */
  readonly process: string
  readonly read: <T>(read: () => T) => T
  readonly write: <T>(step: Step<T>) => Promise<T>
  readonly isClosed: () => boolean
}

/**
 * The locks of this process in an embedded queue. A lock passes on when it is released, or when the operating system
 * reports that its process is gone. So it needs no lease, and a process that is blocked or stopped keeps its locks.
 *
 * Notices to other processes: `lock <process> <id>` when a request has its lock.
 */
export class LocalLocks {
  readonly #deps: LocalLocksDeps
  /** Callbacks that wake a waiting request so that it rechecks its lock. */
  readonly #waiting = new Map<number, () => void>()
  #ids = 0

  constructor(deps: LocalLocksDeps) {
    this.#deps = deps
  }

  async lock({ name, signal }: LockRequest): Promise<EngineLock | undefined> {
    const { table, process, read, write } = this.#deps
    const user = { process, id: ++this.#ids }
    const turn = await write((_, now, notices) => {
      const given = table.request(name, user)
      addNotice(notices, table.pass(name, now))
      return given
    })
    const leave = (): Promise<void> => this.#leave(name, user, turn)
    const look = (): void => this.#waiting.get(user.id)?.()
    signal.addEventListener('abort', look)
    try {
      for (;;) {
        const token = read(() => table.token(name, user))
        if (token !== undefined) return { token, release: leave }
        if (signal.aborted) break
        await new Promise<void>((resolve) => this.#waiting.set(user.id, resolve))
      }
    } catch (error) {
      void leave()
      throw error
    } finally {
      signal.removeEventListener('abort', look)
      this.#waiting.delete(user.id)
    }
    // Not awaited, because it retries for as long as the queue is unwritable.
    void leave()
    return undefined
  }

  /** Handles a `lock <process> <id>` notice. */
  notified(process: string, id: string): void {
    if (process === this.#deps.process) this.#waiting.get(Number(id))?.()
  }

  /** Notices may have been missed: all requests look at their locks. */
  look(): void {
    for (const look of this.#waiting.values()) look()
  }

  /** Passes on the locks of processes that are gone, as a part of a transaction. */
  passOrphans(now: number, notices: Set<string>): void {
    const { table } = this.#deps
    for (const name of table.orphans()) addNotice(notices, table.pass(name, now))
  }

  /** Hands off orphaned locks in a new transaction. A version without lock support may have removed their process. */
  async checkOrphans(): Promise<void> {
    const { table, read, write } = this.#deps
    if (read(() => table.orphans()).length > 0) await write((_, now, notices) => this.passOrphans(now, notices))
  }

  /** Resolves when the request is removed, or the queue is closed, which removes it as well. */
  #leave(name: string, user: LockUser, turn: number): Promise<void> {
    const { table, clock, write, isClosed } = this.#deps
    const leave = async (): Promise<void> => {
      if (!isClosed()) await write((_, now, notices) => addNotice(notices, table.leave(name, user, turn, now)))
    }
    return retry(leave, { timers: clock, pauseMs: againMs, failed: () => undefined })
  }
}

function addNotice(notices: Set<string>, user: LockUser | undefined): void {
  if (user !== undefined) notices.add(`lock ${user.process} ${user.id}`)
}
