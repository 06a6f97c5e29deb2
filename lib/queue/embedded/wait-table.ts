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
import type { JobDependencies, Readiness } from '../engine.js'
import type { DependencyStatus } from '../dependencies.js'
import type { TypedTable } from './table.js'

const version = 1

/** A job with predecessors. Times are unix milliseconds. */
export interface DependencyWait {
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
  readonly #dependencyStatus: (token: string) => DependencyStatus
  /** Whether any job has predecessors, as far as this transaction has looked. */
  #isUsed: boolean | undefined

  constructor(table: TypedTable, dependencyStatus: (token: string) => DependencyStatus) {
    this.#table = table
    this.#dependencyStatus = dependencyStatus
  }

  /** Begins a transaction. */
  beginTransaction(): void {
    this.#isUsed = undefined
  }

  /** False if no job has predecessors, which saves a lookup for each job of the transaction. */
  get isUsed(): boolean {
    return (this.#isUsed ??= this.#table.all(['wait'], 1).length > 0)
  }

  /** Undefined if the job has no predecessors, or an earlier release stored it. */
  get(token: string, seq: number): DependencyWait | undefined {
    const wait = this.#get(token)
    return wait?.seq === seq ? wait : undefined
  }

  put(token: string, { seq, expiresAt, since, due, failed }: DependencyWait): void {
    this.#table.put(['wait', token], [version, seq, expiresAt, since, due, failed])
    this.#isUsed = true
  }

  /** Links a job to those of its predecessors that have no final outcome. */
  add(token: string, seq: number, { tokens, expiresAt }: JobDependencies, now: number): DependencyWait {
    this.remove(token)
    let failed = ''
    for (const dependency of tokens) {
      const status = dependency === token ? 'done' : this.#dependencyStatus(dependency)
      if (status === 'failed') failed ||= dependency
      if (status !== 'open' && status !== 'dead') continue
      this.#table.put(['needs', token, dependency], true)
      this.#table.put(['frees', dependency, token], true)
    }
    const wait = { seq, expiresAt, since: now, due: 0, failed }
    this.put(token, wait)
    return wait
  }

  /** The job has its own outcome. */
  remove(token: string): void {
    if (this.#get(token) === undefined) return
    for (const dependency of this.#pendingDependencies(token)) this.#unlink(token, dependency)
    this.#table.remove(['wait', token])
  }

  /** Whether all predecessors of a job are known to have succeeded. */
  hasDependenciesMet(token: string, { failed }: DependencyWait): boolean {
    return failed === '' && this.#pendingDependencies(token, 1).length === 0
  }

  /** Looks at the predecessors of a job. Stores the outcomes that workers of earlier releases did not pass on. */
  check(token: string): Readiness {
    let readiness: Readiness = 'ready'
    for (const dependency of this.#pendingDependencies(token)) {
      const status = this.#dependencyStatus(dependency)
      if (status === 'dead') readiness = { failed: dependency }
      else if (status !== 'open') this.#applyOutcome(token, dependency, status !== 'failed')
      else if (readiness === 'ready') readiness = 'waits'
    }
    const failed = this.#get(token)?.failed
    return failed ? { failed } : readiness
  }

  /** Passes a job's final outcome to the jobs that wait for it. Returns the jobs whose wait has ended. */
  propagateOutcome(dependency: string, succeeded: boolean): string[] {
    return this.getDependents(dependency).filter((token) => {
      this.#applyOutcome(token, dependency, succeeded)
      return !succeeded || this.#pendingDependencies(token, 1).length === 0
    })
  }

  getDependents(dependency: string): string[] {
    return this.#table.all(['frees', dependency]).map(({ key: [, , token] }) => token)
  }

  #applyOutcome(token: string, dependency: string, succeeded: boolean): void {
    this.#unlink(token, dependency)
    const wait = succeeded ? undefined : this.#get(token)
    if (wait?.failed === '') this.put(token, { ...wait, failed: dependency })
  }

  #unlink(token: string, dependency: string): void {
    this.#table.remove(['needs', token, dependency])
    this.#table.remove(['frees', dependency, token])
  }

  #get(token: string): DependencyWait | undefined {
    const row = this.#table.get(['wait', token])
    if (row === undefined) return undefined
    const [rowVersion, seq, expiresAt, since, due, failed] = row
    return rowVersion === version ? { seq, expiresAt, since, due, failed } : undefined
  }

  /** The predecessors of a job that have no final outcome. */
  #pendingDependencies(token: string, limit?: number): string[] {
    return this.#table.all(['needs', token], limit).map(({ key: [, , dependency] }) => dependency)
  }
}
