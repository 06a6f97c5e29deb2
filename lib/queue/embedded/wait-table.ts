/**
 * Jobs that wait for others, in the same table as the jobs of the embedded queue. Every method that writes is a part of
 * a transaction.
 *
 * A predecessor's final outcome removes its links. A failure stays in `wait`, so it outlasts the outcome itself. A dead
 * letter is not final, as it may be revived: its links stay.
 *
 * Earlier releases ignore these entries. So a job that waits is also a delayed job, whose predecessors are looked at
 * whenever its delay ends.
 */
import type { Predecessors, Readiness } from '../engine.js'
import type { Fate } from '../predecessors.js'
import type { TypedTable } from './table.js'

const version = 1

/** A job with predecessors. Times are unix milliseconds. */
export interface Wait {
  /** The job's sequence number, which distinguishes it from a later job with the same token. */
  readonly seq: number
  readonly expiresAt: number
  readonly since: number
  /** The job's place among the delayed jobs while it waits for its predecessors. */
  readonly due: number
  /** The first predecessor that has failed for good; empty if none. */
  readonly failed: string
}

export class WaitTable {
  readonly #table: TypedTable
  readonly #fateOf: (token: string) => Fate
  /** Whether any job has predecessors, as far as this transaction has looked. */
  #isUsed: boolean | undefined

  constructor(table: TypedTable, fateOf: (token: string) => Fate) {
    this.#table = table
    this.#fateOf = fateOf
  }

  /** Begins a transaction. */
  begin(): void {
    this.#isUsed = undefined
  }

  /** False if no job has predecessors, which saves a lookup for each job of the transaction. */
  get isUsed(): boolean {
    return (this.#isUsed ??= this.#table.all(['wait'], 1).length > 0)
  }

  /** Undefined if the job has no predecessors, or an earlier release stored it. */
  get(token: string, seq: number): Wait | undefined {
    const wait = this.#get(token)
    return wait?.seq === seq ? wait : undefined
  }

  put(token: string, { seq, expiresAt, since, due, failed }: Wait): void {
    this.#table.put(['wait', token], [version, seq, expiresAt, since, due, failed])
    this.#isUsed = true
  }

  /** Links a job to those of its predecessors that have no final outcome. */
  add(token: string, seq: number, { tokens, expiresAt }: Predecessors, now: number): Wait {
    this.remove(token)
    let failed = ''
    for (const predecessor of tokens) {
      const fate = predecessor === token ? 'done' : this.#fateOf(predecessor)
      if (fate === 'failed') failed ||= predecessor
      if (fate !== 'open' && fate !== 'dead') continue
      this.#table.put(['needs', token, predecessor], true)
      this.#table.put(['frees', predecessor, token], true)
    }
    const wait = { seq, expiresAt, since: now, due: 0, failed }
    this.put(token, wait)
    return wait
  }

  /** The job has its own outcome. */
  remove(token: string): void {
    if (this.#get(token) === undefined) return
    for (const predecessor of this.#needs(token)) this.#unlink(token, predecessor)
    this.#table.remove(['wait', token])
  }

  /** Whether all predecessors of a job are known to have succeeded. */
  isFree(token: string, { failed }: Wait): boolean {
    return failed === '' && this.#needs(token, 1).length === 0
  }

  /** Looks at the predecessors of a job. Stores the outcomes that workers of earlier releases did not pass on. */
  check(token: string): Readiness {
    let readiness: Readiness = 'ready'
    for (const predecessor of this.#needs(token)) {
      const fate = this.#fateOf(predecessor)
      if (fate === 'dead') readiness = { failed: predecessor }
      else if (fate !== 'open') this.#pass(token, predecessor, fate !== 'failed')
      else if (readiness === 'ready') readiness = 'waits'
    }
    const failed = this.#get(token)?.failed
    return failed ? { failed } : readiness
  }

  /** Passes a job's final outcome to the jobs that wait for it. Returns the jobs whose wait has ended. */
  conclude(predecessor: string, isDone: boolean): string[] {
    return this.waitersOf(predecessor).filter((token) => {
      this.#pass(token, predecessor, isDone)
      return !isDone || this.#needs(token, 1).length === 0
    })
  }

  waitersOf(predecessor: string): string[] {
    return this.#table.all(['frees', predecessor]).map(({ key: [, , token] }) => token)
  }

  #pass(token: string, predecessor: string, isDone: boolean): void {
    this.#unlink(token, predecessor)
    const wait = isDone ? undefined : this.#get(token)
    if (wait?.failed === '') this.put(token, { ...wait, failed: predecessor })
  }

  #unlink(token: string, predecessor: string): void {
    this.#table.remove(['needs', token, predecessor])
    this.#table.remove(['frees', predecessor, token])
  }

  #get(token: string): Wait | undefined {
    const row = this.#table.get(['wait', token])
    if (row === undefined) return undefined
    const [rowVersion, seq, expiresAt, since, due, failed] = row
    return rowVersion === version ? { seq, expiresAt, since, due, failed } : undefined
  }

  /** The predecessors of a job that have no final outcome. */
  #needs(token: string, limit?: number): string[] {
    return this.#table.all(['needs', token], limit).map(({ key: [, , predecessor] }) => predecessor)
  }
}
