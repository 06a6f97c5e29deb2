import { retry } from '../../common/async/retry.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineLock, LockRequest } from '../engine.js'
import type { LockTable, LockRequester } from './lock-table.js'
import type { WriteOperation } from './writer.js'

/** The delay before retrying a failed lock release. */
const retryDelayMs = 1_000

export interface LocalLocksDeps {
  readonly table: LockTable
  readonly clock: Clock
  /** The ID of this process. */
  readonly process: string
  readonly read: <T>(read: () => T) => T
  readonly write: <T>(step: WriteOperation<T>) => Promise<T>
  readonly isClosed: () => boolean
}

/**
 * Manages this process's locks in an embedded queue. A lock goes to the next waiter when it is released, or when the
 * operating system reports that the holder's process is gone. Locks therefore need no lease, and a blocked or suspended
 * process keeps its locks.
 *
 * When a request is granted, the notification `lock <process> <id>` is sent to the other processes.
 */
export class LocalLocks {
  readonly #deps: LocalLocksDeps
  /** Callbacks that wake a waiting request so that it rechecks its lock. */
  readonly #waitingRequests = new Map<number, () => void>()
  #lastId = 0

  constructor(deps: LocalLocksDeps) {
    this.#deps = deps
  }

  async lock({ name, signal }: LockRequest): Promise<EngineLock | undefined> {
    const { table, process, read, write } = this.#deps
    const requester = { process, id: ++this.#lastId }
    const ticket = await write((_, now, notices) => {
      const given = table.request(name, requester)
      addGrantNotice(notices, table.grantNext(name, now))
      return given
    })
    const release = (): Promise<void> => this.#release(name, requester, ticket)
    const recheck = (): void => this.#waitingRequests.get(requester.id)?.()
    signal.addEventListener('abort', recheck)
    try {
      for (;;) {
        const token = read(() => table.token(name, requester))
        if (token !== undefined) return { token, release }
        if (signal.aborted) break
        await new Promise<void>((resolve) => this.#waitingRequests.set(requester.id, resolve))
      }
    } catch (error) {
      void release()
      throw error
    } finally {
      signal.removeEventListener('abort', recheck)
      this.#waitingRequests.delete(requester.id)
    }
    // Don't await the release, because it retries for as long as the queue is unwritable.
    void release()
    return undefined
  }

  /** Handles a `lock <process> <id>` notification, which means that a lock request was granted. */
  handleNotice(process: string, id: string): void {
    if (process === this.#deps.process) this.#waitingRequests.get(Number(id))?.()
  }

  /**
   * Makes all waiting requests check whether they were granted their lock. Called when notifications may have been
   * missed.
   */
  recheck(): void {
    for (const recheck of this.#waitingRequests.values()) recheck()
  }

  /** Hands off the locks of processes that are gone to the next waiters. Must run inside a transaction. */
  handOffOrphanedLocks(now: number, notices: Set<string>): void {
    const { table } = this.#deps
    for (const name of table.findOrphanedLocks()) addGrantNotice(notices, table.grantNext(name, now))
  }

  /**
   * Hands off any locks whose holders are gone, in a new transaction. A stored queue can contain a lock whose holder is
   * no longer registered.
   */
  async checkOrphanedLocks(): Promise<void> {
    const { table, read, write } = this.#deps
    if (read(() => table.findOrphanedLocks()).length > 0)
      await write((_, now, notices) => this.handOffOrphanedLocks(now, notices))
  }

  /**
   * Removes a lock request, retrying on failure. Resolves once the request is removed, or once the queue is closed,
   * because closing removes all requests.
   */
  #release(name: string, requester: LockRequester, ticket: number): Promise<void> {
    const { table, clock, write, isClosed } = this.#deps
    const release = async (): Promise<void> => {
      if (!isClosed())
        await write((_, now, notices) => addGrantNotice(notices, table.release(name, requester, ticket, now)))
    }
    return retry(release, { timers: clock, delayMs: retryDelayMs, onError: () => undefined })
  }
}

function addGrantNotice(notices: Set<string>, requester: LockRequester | undefined): void {
  if (requester !== undefined) notices.add(`lock ${requester.process} ${requester.id}`)
}
