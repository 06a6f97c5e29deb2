/**
 * The locks of the embedded queue, in the same table as its jobs. Every method is a part of a transaction.
 *
 * A lock belongs to its process as long as the job store has an entry `life` for that process. Releases without locks
 * remove that entry as well when a process has died, so they need not know of locks.
 */
import { TelepathineError } from '../../common/errors.js'
import { type Table, TypedTable } from './table.js'

const version = 1

/** One request for a lock. */
export interface LockRequester {
  readonly process: string
  /** Unique within the process. */
  readonly id: number
}

export class LockTable {
  readonly #table: TypedTable

  constructor(table: Table) {
    this.#table = new TypedTable(table)
  }

  /** Adds a request. Returns its turn. Callers MUST then call {@link LockTable.pass}. */
  request(name: string, { process, id }: LockRequester): number {
    // a later release may have changed what the entries mean
    this.#holder(name)
    const ticket = (this.#table.get(['turns']) ?? 0) + 1
    this.#table.put(['turns'], ticket)
    this.#table.put(['turn', name, ticket], [process, id])
    return ticket
  }

  /** The token of a lock if this user holds it. */
  token(name: string, { process, id }: LockRequester): number | undefined {
    const holder = this.#holder(name)
    return holder?.process === process && holder.id === id ? holder.token : undefined
  }

  /** Ends a request, whether it waits or holds the lock. Returns the next holder, if there is a new one. */
  release(name: string, requester: LockRequester, ticket: number, now: number): LockRequester | undefined {
    this.#table.remove(['turn', name, ticket])
    const token = this.token(name, requester)
    if (token === undefined) return undefined
    this.#free(name, token)
    return this.grantNext(name, now)
  }

  /** Gives a lock to the next user if its holder is gone. Returns that user. */
  grantNext(name: string, now: number): LockRequester | undefined {
    const holder = this.#holder(name)
    if (holder !== undefined) {
      if (this.#isAlive(holder.process)) return undefined
      this.#free(name, holder.token)
    }
    for (;;) {
      const [next] = this.#table.all(['turn', name], 1)
      if (next === undefined) return undefined
      const [process, id] = next.value
      this.#table.remove(next.key)
      if (!this.#isAlive(process)) continue
      const token = Math.max(now, (this.#table.get(['token']) ?? 0) + 1)
      this.#table.put(['lock', name], [version, token, process, id])
      return { process, id }
    }
  }

  /** The locks whose processes are gone. */
  orphans(): string[] {
    const held = this.#table.all(['lock']).filter(({ value: [, , process] }) => !this.#isAlive(process))
    return held.map(({ key: [, name] }) => name)
  }

  /** Remembers the token, so that the next one is higher even if the clock was set back. */
  #free(name: string, token: number): void {
    this.#table.put(['token'], Math.max(token, this.#table.get(['token']) ?? 0))
    this.#table.remove(['lock', name])
  }

  #holder(name: string): (LockRequester & { readonly token: number }) | undefined {
    const row = this.#table.get(['lock', name])
    if (row === undefined) return undefined
    const [rowVersion, token, process, id] = row
    if (rowVersion === version) return { token, process, id }
    throw new TelepathineError('ERR_QUEUE', `a later release of telepathine holds the lock ${JSON.stringify(name)}`)
  }

  #isAlive(process: string): boolean {
    return this.#table.has(['life', process])
  }
}
