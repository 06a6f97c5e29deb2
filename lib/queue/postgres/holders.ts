/**
 * An ID under which a process holds jobs, stored in each job's `holder` column. The database indexes held jobs only by
 * that column, so a search for one held job reads all jobs with the same holder ID. A process with very many jobs
 * therefore spreads them over several holder IDs, which differ from the process ID in the last four digits.
 */
import { randomUUID } from 'node:crypto'
import type { DeliveryKey, BatchArguments } from './wire.js'

export interface HeldJobGroup {
  /** Undefined for the first holder, which uses the process ID. */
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
 * The holder IDs of one process; see {@link Holder}. An empty holder is never removed, because the database may list
 * jobs under it that this process doesn't know about.
 */
export class HeldJobGroups {
  readonly #processId: string
  readonly #maxJobs: number
  readonly #groups: HeldJobGroup[] = [{ id: undefined, keys: new Set() }]
  #reconcileFromIndex = 0

  /** @param maxJobs the number of held jobs after which new jobs are claimed under another holder ID */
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
   * Returns the range of holder IDs whose jobs the next reconciliation compares with the database, and the tokens of
   * those jobs. Successive calls rotate through all holders.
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
