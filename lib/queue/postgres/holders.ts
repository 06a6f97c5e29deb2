/**
 * A group of jobs that a process holds under one ID, which is stored in each job's `holder` column. The database
 * indexes held jobs only by that column, so a search for one held job reads its whole group. A process with very many
 * jobs therefore spreads them over several groups, whose IDs differ from the process ID in the last four digits.
 */
import { randomUUID } from 'node:crypto'
import type { DeliveryKey, BatchArguments } from './wire.js'

export interface HeldJobGroup {
  /** The value of the `holder` column. Undefined for the first group, which uses the process ID. */
  readonly id: string | undefined
  readonly keys: Set<DeliveryKey>
}

function holderId(process: string, number: number): string {
  return process.slice(0, -4) + number.toString(16).padStart(4, '0')
}

export function newProcessId(): string {
  return holderId(randomUUID(), 0)
}

/**
 * Spreads one process's held jobs over groups of limited size; see {@link HeldJobGroup}. An empty group is never
 * removed, because the database may have jobs in it that this process doesn't know about.
 */
export class HeldJobGroups {
  readonly #processId: string
  readonly #maxJobs: number
  readonly #groups: HeldJobGroup[] = [{ id: undefined, keys: new Set() }]
  #reconcileFromIndex = 0

  /**
   * @param maxJobs the number of held jobs at which a group is full, so that new jobs are claimed into another group
   */
  constructor(process: string, maxJobs: number) {
    this.#processId = process
    this.#maxJobs = maxJobs
  }

  getAvailable(): HeldJobGroup {
    const found = this.#groups.find(({ keys }) => keys.size < this.#maxJobs)
    if (found !== undefined) return found
    const holder: HeldJobGroup = { id: holderId(this.#processId, this.#groups.length), keys: new Set() }
    this.#groups.push(holder)
    return holder
  }

  /**
   * Selects the held jobs that the next reconciliation compares with the database. Returns a range of `holder` column
   * values, and the tokens of this process's jobs in that range. Successive calls rotate through all of the process's
   * values.
   */
  nextToReconcile(): Pick<Required<BatchArguments>, 'compared' | 'held'> {
    const first = this.#reconcileFromIndex
    const held: string[] = []
    let end = first
    for (const { keys } of this.#groups.slice(first)) {
      if (end > first && held.length + keys.size > this.#maxJobs) break
      for (const { token } of keys) held.push(token)
      end++
    }
    this.#reconcileFromIndex = end % this.#groups.length
    return { compared: [holderId(this.#processId, first), holderId(this.#processId, end - 1)], held }
  }
}
