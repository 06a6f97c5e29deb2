/**
 * Stores the embedded queue's locks in the same table as its jobs. Every method that writes must run inside a
 * transaction.
 *
 * A process keeps its locks for as long as it is registered in the job store (its `life` entry). Releases without lock
 * support also remove that entry when a process dies, so they don't need to know about locks.
 */
import { TelepathineError } from '../../common/errors.js'
import { type Table, TypedTable } from './table.js'

const rowFormatVersion = 1

/** Identifies one request for a lock. */
export interface LockRequester {
  readonly process: string
  /** The ID of the lock request, which is unique within the process. */
  readonly id: number
}

export class LockTable {
  readonly #table: TypedTable

  constructor(table: Table) {
    this.#table = new TypedTable(table)
  }

  /**
   * Adds a request to a lock's wait queue, and returns its ticket number. Callers MUST then call
   * {@link LockTable.grantNext}.
   */
  request(name: string, { process, id }: LockRequester): number {
    // Called only for its check: it throws if a process on a later release holds the lock, because that release might
    // use the table entries differently.
    this.#getHolder(name)
    const ticket = (this.#table.get(['turns']) ?? 0) + 1
    this.#table.put(['turns'], ticket)
    this.#table.put(['turn', name, ticket], [process, id])
    return ticket
  }

  /** Returns the lock's fencing token if this requester holds the lock. */
  token(name: string, { process, id }: LockRequester): number | undefined {
    const holder = this.#getHolder(name)
    return holder?.process === process && holder.id === id ? holder.token : undefined
  }

  /** Removes a request, whether it is waiting or holds the lock. Returns the new holder if the lock changed hands. */
  release(name: string, requester: LockRequester, ticket: number, now: number): LockRequester | undefined {
    this.#table.remove(['turn', name, ticket])
    const token = this.token(name, requester)
    if (token === undefined) return undefined
    this.#freeLock(name, token)
    return this.grantNext(name, now)
  }

  /** Grants a lock to the next live requester if the lock is free or its holder is gone. Returns the new holder. */
  grantNext(name: string, now: number): LockRequester | undefined {
    const holder = this.#getHolder(name)
    if (holder !== undefined) {
      if (this.#isAlive(holder.process)) return undefined
      this.#freeLock(name, holder.token)
    }
    for (;;) {
      const [next] = this.#table.all(['turn', name], 1)
      if (next === undefined) return undefined
      const [process, id] = next.value
      this.#table.remove(next.key)
      if (!this.#isAlive(process)) continue
      const token = Math.max(now, (this.#table.get(['token']) ?? 0) + 1)
      this.#table.put(['lock', name], [rowFormatVersion, token, process, id])
      return { process, id }
    }
  }

  /** Returns the names of the locks held by processes that are gone. */
  findOrphanedLocks(): string[] {
    const held = this.#table.all(['lock']).filter(({ value: [, , process] }) => !this.#isAlive(process))
    return held.map(({ key: [, name] }) => name)
  }

  /** Frees a lock and saves its fencing token, so that the next token is higher even if the clock was set back. */
  #freeLock(name: string, token: number): void {
    this.#table.put(['token'], Math.max(token, this.#table.get(['token']) ?? 0))
    this.#table.remove(['lock', name])
  }

  #getHolder(name: string): (LockRequester & { readonly token: number }) | undefined {
    const row = this.#table.get(['lock', name])
    if (row === undefined) return undefined
    const [rowVersion, token, process, id] = row
    if (rowVersion === rowFormatVersion) return { token, process, id }
    throw new TelepathineError('ERR_QUEUE', `a later release of telepathine holds the lock ${JSON.stringify(name)}`)
  }

  #isAlive(process: string): boolean {
    return this.#table.has(['life', process])
  }
}
