/**
 * A group of jobs that a process holds under one ID, which is stored in each job's `holder` column. The database
 * indexes held jobs only by that column, so a search for one held job reads its whole group. A process therefore has a
 * group for each job name, or several if it holds very many jobs. Their IDs differ from the process ID in the last four
 * digits.
 */
import { randomUUID } from 'node:crypto'
import type { DeliveryKey, BatchArguments, Hex } from './wire.js'

/**
 * The `takers` table lists the job names of every holder from this ID upward. Lower IDs belong to the previous release,
 * and can have jobs of any name.
 */
export const firstListedHolder = 'ffffffff-0000-0000-0000-000000000000'
/** Once a process has this many groups, job names share them, so that it doesn't run out of IDs. */
const maxSeparateGroups = 10_000

export interface HeldJobGroup {
  /** The value of the `holder` column. */
  readonly id: string
  readonly keys: Set<DeliveryKey>
}

function holderId(process: string, number: number): string {
  return process.slice(0, -4) + number.toString(16).padStart(4, '0')
}

export function newProcessId(): string {
  return holderId(firstListedHolder.slice(0, 8) + randomUUID().slice(8), 0)
}

/**
 * Spreads one process's held jobs over groups of limited size; see {@link HeldJobGroup}. An empty group is never
 * removed, because the database may have jobs in it that this process doesn't know about.
 */
export class HeldJobGroups {
  readonly #processId: string
  readonly #maxJobs: number
  readonly #groups: HeldJobGroup[] = []
  readonly #groupsByJobName = new Map<Hex, HeldJobGroup[]>()
  #reconcileFromIndex = 0

  /**
   * @param maxJobs the number of held jobs at which a group is full, so that new jobs are claimed into another group
   */
  constructor(process: string, maxJobs: number) {
    this.#processId = process
    this.#maxJobs = maxJobs
  }

  getAvailable(service: Hex): HeldJobGroup {
    const hasRoom = ({ keys }: HeldJobGroup): boolean => keys.size < this.#maxJobs
    const own = this.#groupsByJobName.get(service) ?? []
    const found = own.find(hasRoom) ?? this.#groups.slice(maxSeparateGroups).find(hasRoom)
    if (found !== undefined) return found
    const holder: HeldJobGroup = { id: holderId(this.#processId, this.#groups.length), keys: new Set() }
    this.#groups.push(holder)
    this.#groupsByJobName.set(service, [...own, holder])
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
    this.#reconcileFromIndex = end < this.#groups.length ? end : 0
    const last = Math.max(first, end - 1)
    return { compared: [holderId(this.#processId, first), holderId(this.#processId, last)], held }
  }
}
