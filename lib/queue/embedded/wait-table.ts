/**
 * Tracks jobs that depend on other jobs, in the same table as the embedded queue's jobs. Every method that writes must
 * run inside a transaction.
 *
 * A job is linked to each dependency by a `needs` and a `frees` entry, which are removed when the dependency gets its
 * final outcome. A failure is recorded in the dependent job's `wait` entry, so it outlasts the outcome itself. A dead
 * letter keeps its links, because it can still be retried.
 *
 * A waiting job is also stored as a delayed job, whose dependencies are checked each time its delay ends. That covers
 * queues written by release 1.1.0, which can contain waiting jobs without these entries, and links to finished jobs.
 */
import type { JobDependencies, DependencyReadiness } from '../engine.js'
import type { DependencyStatus } from '../dependencies.js'
import type { TypedTable } from './table.js'

const rowFormatVersion = 1

/** The wait state of a job with dependencies. Times are Unix time in ms. */
export interface DependencyWait {
  /** The job's sequence number, which distinguishes it from a later job with the same token. */
  readonly seq: number
  readonly expiresAt: number
  readonly since: number
  /**
   * When the job's dependencies are checked next. While the job waits, it is stored as a delayed job with this due
   * time.
   */
  readonly due: number
  /** The token of the first dependency that failed permanently, or an empty string if none has. */
  readonly failed: string
}

export class DependencyTable {
  readonly #table: TypedTable
  readonly #getDependencyStatus: (token: string) => DependencyStatus
  /** Caches whether any job has dependencies. Undefined until the current transaction has checked. */
  #hasDependentJobs: boolean | undefined

  constructor(table: TypedTable, dependencyStatus: (token: string) => DependencyStatus) {
    this.#table = table
    this.#getDependencyStatus = dependencyStatus
  }

  beginTransaction(): void {
    this.#hasDependentJobs = undefined
  }

  /** Whether any job has dependencies. If none does, callers can skip a dependency lookup for each job. */
  get hasDependentJobs(): boolean {
    return (this.#hasDependentJobs ??= this.#table.all(['wait'], 1).length > 0)
  }

  /** Returns a job's wait state, or undefined if the job has no dependencies or was stored without its links. */
  get(token: string, seq: number): DependencyWait | undefined {
    const wait = this.#readWait(token)
    return wait?.seq === seq ? wait : undefined
  }

  put(token: string, { seq, expiresAt, since, due, failed }: DependencyWait): void {
    this.#table.put(['wait', token], [rowFormatVersion, seq, expiresAt, since, due, failed])
    this.#hasDependentJobs = true
  }

  /** Links a job to each of its dependencies that has no final outcome yet. */
  add(token: string, seq: number, { tokens, expiresAt }: JobDependencies, now: number): DependencyWait {
    this.remove(token)
    let failed = ''
    for (const dependency of tokens) {
      const status = dependency === token ? 'done' : this.#getDependencyStatus(dependency)
      if (status === 'failed') failed ||= dependency
      if (status !== 'open' && status !== 'dead') continue
      this.#table.put(['needs', token, dependency], true)
      this.#table.put(['frees', dependency, token], true)
    }
    const wait = { seq, expiresAt, since: now, due: 0, failed }
    this.put(token, wait)
    return wait
  }

  /** Removes a job's wait state and the links to its dependencies. */
  remove(token: string): void {
    if (this.#readWait(token) === undefined) return
    for (const dependency of this.#pendingDependencies(token)) this.#unlink(token, dependency)
    this.#table.remove(['wait', token])
  }

  /** Whether all of a job's dependencies are known to have succeeded. */
  hasDependenciesMet(token: string, { failed }: DependencyWait): boolean {
    return failed === '' && this.#pendingDependencies(token, 1).length === 0
  }

  /**
   * Checks whether a job's dependencies have succeeded. It also records any outcomes that haven't been propagated to
   * the job yet, because a stored queue can contain links to finished jobs.
   */
  check(token: string): DependencyReadiness {
    let readiness: DependencyReadiness = 'ready'
    for (const dependency of this.#pendingDependencies(token)) {
      const status = this.#getDependencyStatus(dependency)
      if (status === 'dead') readiness = { failed: dependency }
      else if (status !== 'open') this.#applyOutcome(token, dependency, status !== 'failed')
      else if (readiness === 'ready') readiness = 'waits'
    }
    const failed = this.#readWait(token)?.failed
    return failed ? { failed } : readiness
  }

  /**
   * Passes a job's final outcome to the jobs that depend on it. Returns the tokens of the jobs that no longer have to
   * wait.
   */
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
    const wait = succeeded ? undefined : this.#readWait(token)
    if (wait?.failed === '') this.put(token, { ...wait, failed: dependency })
  }

  #unlink(token: string, dependency: string): void {
    this.#table.remove(['needs', token, dependency])
    this.#table.remove(['frees', dependency, token])
  }

  #readWait(token: string): DependencyWait | undefined {
    const row = this.#table.get(['wait', token])
    if (row === undefined) return undefined
    const [rowVersion, seq, expiresAt, since, due, failed] = row
    return rowVersion === rowFormatVersion ? { seq, expiresAt, since, due, failed } : undefined
  }

  /** Returns the dependencies of a job that have no final outcome yet. */
  #pendingDependencies(token: string, limit?: number): string[] {
    return this.#table.all(['needs', token], limit).map(({ key: [, , dependency] }) => dependency)
  }
}
