import { types } from 'node:util'

/** The weight of the latest change in the moving average of changes. */
const smoothingFactor = 0.2

/**
 * Measures how much a worker's status (its user-defined load value) has changed. A status has no fixed scale, so each
 * change is measured relative to the average change. As a result, any change in a normally constant status is large,
 * whereas the noise in a fluctuating status is small.
 */
export class StatusChangeDetector {
  /** The largest change since the last advertisement, as a multiple of the average change. */
  largestChange = 0
  #lastStatus: unknown
  #averageChange: number | undefined

  /** Records a status. Call it at regular intervals, and do not mutate the status afterwards. */
  record(status: unknown): void {
    const change = this.#averageChange === undefined ? 0 : distance(status, this.#lastStatus)
    const average = this.#averageChange ?? 0
    if (change > 0) this.largestChange = Math.max(this.largestChange, change / average)
    this.#averageChange = average + smoothingFactor * (change - average)
    this.#lastStatus = status
  }
}

/**
 * Measures the difference between two values. For numbers, it is the relative difference. For arrays and objects, it is
 * the sum over their elements. For anything else, it is 0 or 1.
 */
function distance(a: unknown, b: unknown): number {
  if (Object.is(a, b)) return 0
  if (typeof a === 'number' && typeof b === 'number') {
    return a === b ? 0 : Math.abs(a - b) / Math.max(Math.abs(a), Math.abs(b)) || 1
  }
  if (typeof a !== 'object' || typeof b !== 'object' || a === null || b === null) return 1
  const [parts, others] = [getComponents(a), getComponents(b)]
  const extra = Math.abs(parts.length - others.length)
  return parts.slice(0, others.length).reduce<number>((sum, part, i) => sum + distance(part, others[i]), extra)
}

function getComponents(value: object): unknown[] {
  if (types.isDate(value)) return [value.getTime()]
  return value instanceof Map || value instanceof Set ? [...value] : Object.values(value)
}
