/**
 * The jobs that processes hold. Jobs that were taken together share one entry, a batch. A transaction changes batches
 * in memory, and writes each of them once.
 */
import { firstAttempt, parkedAttempt } from '../attempts.js'
import type { Key, Row, TypedTable } from './table.js'

/** Most jobs in a batch, which is written again whenever some of them are settled. */
export const maxBatchSize = 64

/** A job that a process holds. */
export interface HeldJob {
  readonly token: string
  readonly service: string
  readonly bytes: Uint8Array
  readonly attempt: number
  /** How many workers it has lost. */
  readonly losses: number
  /** The id of the process. */
  readonly process: string
  readonly batch: number
}

/** A job of a process that has left. `attempt` counts as made if the process died. */
export interface OrphanedJob extends Pick<HeldJob, 'token' | 'attempt' | 'losses' | 'batch'> {
  /** False if the job was parked, or if its process does not record that. */
  readonly hasStarted: boolean
}

/** Jobs that were taken together, without those that have been settled. */
interface HeldBatch {
  readonly process: string
  /** Attempts by token. */
  readonly attempts: Map<string, number>
  isChanged: boolean
}

export class HeldTable {
  readonly #table: TypedTable
  /** The batches that this transaction has read. */
  readonly #batches = new Map<number, HeldBatch>()

  constructor(table: TypedTable) {
    this.#table = table
  }

  /** Whether a job is still held, by the last commit. */
  isCommitted({ token, process, batch }: HeldJob): boolean {
    return this.#table.get(['held', process, batch])?.includes(token) === true
  }

  /** The tokens of all held jobs, by the last commit. */
  tokens(): string[] {
    return this.#table.all(['held']).flatMap(({ value }) => value.filter((item) => typeof item === 'string'))
  }

  /** The attempt of a held job, by the last commit; undefined if it is not held. */
  attemptOf(token: string): number | undefined {
    const row = this.#table.all(['held']).find(({ value }) => value.includes(token))?.value
    return row && Number(row[row.indexOf(token) + 1])
  }

  // ---- in a transaction

  has({ token, process, batch }: HeldJob): boolean {
    return this.#getBatch(['held', process, batch]).attempts.has(token)
  }

  /** Registers a process whose jobs count their losses. */
  registerProcess(process: string): void {
    this.#table.put(lossTrackingKey(process), [0, false])
  }

  put({ token, attempt, losses, process, batch }: HeldJob, state: 'parked' | 'begun'): void {
    const held = this.#getBatch(['held', process, batch])
    held.attempts.set(token, state === 'parked' ? parkedAttempt(attempt) : attempt)
    held.isChanged = true
    if (attempt > firstAttempt) this.#table.put(['losses', process, batch, token], [losses, state === 'parked'])
  }

  /** Returns whether the job was held. */
  remove({ token, attempt, process, batch }: HeldJob): boolean {
    if (attempt > firstAttempt) this.#table.remove(['losses', process, batch, token])
    return removeFrom(this.#getBatch(['held', process, batch]), token)
  }

  /** Removes a job from the batch of any process. Returns that process; undefined if none had it. */
  removeToken(token: string): string | undefined {
    for (const { key, value } of this.#table.all(['held'])) if (value.includes(token)) this.#getBatch(key)
    for (const batch of this.#batches.values()) if (removeFrom(batch, token)) return batch.process
    return undefined
  }

  /** Removes and returns all jobs of a process that has no `life` any more. */
  removeProcess(process: string): OrphanedJob[] {
    for (const { key } of this.#table.all(['held', process])) this.#getBatch(key)
    const tracksLosses = this.#table.has(lossTrackingKey(process))
    const jobs: OrphanedJob[] = []
    for (const [batch, held] of this.#batches) {
      if (held.process !== process) continue
      for (const [token, attempt] of held.attempts) {
        const [losses, isParked] = this.#table.get(['losses', process, batch, token]) ?? [0, attempt < firstAttempt]
        jobs.push({ token, attempt, losses, batch, hasStarted: tracksLosses && !isParked })
      }
      held.attempts.clear()
      held.isChanged = true
    }
    // An earlier release leaves these entries behind when it removes a process.
    for (const { key } of this.#table.all(['losses'])) {
      const [, holder] = key
      if (!this.#table.has(['life', holder])) this.#table.remove(key)
    }
    return jobs
  }

  /** Begins a transaction. */
  beginTransaction(): void {
    this.#batches.clear()
  }

  /** Writes the batches that the transaction has changed. */
  flush(): void {
    for (const [batch, { process, attempts, isChanged }] of this.#batches) {
      if (!isChanged) continue
      if (attempts.size === 0) this.#table.remove(['held', process, batch])
      else this.#table.put(['held', process, batch], toBatchRow(attempts))
    }
  }

  /** A batch as this transaction has changed it so far. */
  #getBatch(key: Key<'held'>): HeldBatch {
    const [, process, batch] = key
    let known = this.#batches.get(batch)
    if (known === undefined) {
      const row = this.#table.get(key) ?? []
      const attempts = new Map<string, number>()
      for (let at = 0; at < row.length; at += 2) attempts.set(String(row[at]), Number(row[at + 1]))
      this.#batches.set(batch, (known = { process, attempts, isChanged: false }))
    }
    return known
  }
}

function lossTrackingKey(process: string): Key<'losses'> {
  return ['losses', process, 0, '-']
}

function removeFrom(batch: HeldBatch, token: string): boolean {
  if (!batch.attempts.delete(token)) return false
  batch.isChanged = true
  return true
}

/** A loop, as `flat()` takes many times as long. */
function toBatchRow(attempts: ReadonlyMap<string, number>): Row<'held'> {
  const row: (string | number)[] = []
  attempts.forEach((attempt, token) => row.push(token, attempt))
  return row
}
