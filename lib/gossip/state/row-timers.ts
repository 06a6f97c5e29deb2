import { pageOf, offsetInPage } from './columns.js'
import type { Timer } from './expiry.js'

/** The timers of the rows that have a deadline, in pages like a `Column`. */
export class RowTimers {
  readonly #pages: ((Timer | undefined)[] | undefined)[] = []

  /** Whether any row may have a timer. If false, none has. */
  get mayHaveTimers(): boolean {
    return this.#pages.length > 0
  }

  at(row: number): Timer | undefined {
    return this.#pages.length === 0 ? undefined : this.#pages[pageOf(row)]?.[offsetInPage(row)]
  }

  /** Stores a timer in its row. */
  put(timer: Timer): void {
    ;(this.#pages[pageOf(timer.row)] ??= [])[offsetInPage(timer.row)] = timer
  }

  /** Removes and returns the timer of a row. */
  take(row: number): Timer | undefined {
    const timer = this.at(row)
    if (timer !== undefined) (this.#pages[pageOf(row)] as (Timer | undefined)[])[offsetInPage(row)] = undefined
    return timer
  }

  /** Moves the timer of a row, if it has one, to a row without one. */
  move(from: number, to: number): void {
    const timer = this.take(from)
    if (timer === undefined) return
    timer.row = to
    this.put(timer)
  }

  /** Frees the rows at index `count` and above. */
  truncate(count: number): void {
    this.#pages.splice(pageOf(count) + 1)
    const last = this.#pages[pageOf(count)]
    if (last !== undefined) this.#pages[pageOf(count)] = last.slice(0, offsetInPage(count))
  }
}
