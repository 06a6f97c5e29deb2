import { type Clock, delayMsMax } from './clock.js'

/** An item with a deadline. {@link Deadlines} links it into a list. */
export interface Timed {
  /** On the clock of the {@link Deadlines}; Infinity for never. */
  readonly dueAt: number
  previousTimed: Timed | undefined
  nextTimed: Timed | undefined
}

/** Deadlines within the same span of time share a list. */
const spanMs = 256

/** A circular list; the span itself links its last item to its first. */
class TimeSpan implements Timed {
  readonly dueAt = NaN
  previousTimed: Timed = this
  nextTimed: Timed = this

  get isEmpty(): boolean {
    return this.nextTimed === this
  }

  /** The items; the current one may be removed meanwhile. */
  *items(): IterableIterator<Timed> {
    for (let item = this.nextTimed; item !== this;) {
      const next = item.nextTimed as Timed
      yield item
      item = next
    }
  }
}

/**
 * Reports items whose deadline has passed. Most calls end long before theirs, so adding and removing are cheap: linked
 * lists, one for each span of time, and one timer for all.
 *
 * A Map of items would cost more. Under churn it replaces its tables. An old table keeps the next one, and all the
 * items that were in it, from being collected early.
 */
export class Deadlines<T extends Timed> {
  readonly #clock: Clock
  readonly #onDue: (item: T) => void
  readonly #spans = new Map<number, TimeSpan>()
  /** The span that was added to last, as the next item mostly belongs there too. */
  #latest = new TimeSpan()
  #latestNumber = NaN
  #wakeAt = Infinity
  #cancelTimer: (() => void) | undefined

  constructor(clock: Clock, onDue: (item: T) => void) {
    this.#clock = clock
    this.#onDue = onDue
  }

  /** Adds an item, unless it is there already or never due. */
  add(item: T): void {
    if (item.dueAt === Infinity || item.nextTimed !== undefined) return
    const number = Math.floor(item.dueAt / spanMs)
    if (number !== this.#latestNumber) {
      if (this.#latest.isEmpty) this.#spans.delete(this.#latestNumber)
      const known = this.#spans.get(number)
      this.#latest = known ?? new TimeSpan()
      this.#latestNumber = number
      if (known === undefined) this.#spans.set(number, this.#latest)
    }
    const last = this.#latest.previousTimed
    item.previousTimed = last
    item.nextTimed = this.#latest
    last.nextTimed = item
    this.#latest.previousTimed = item
    if (item.dueAt < this.#wakeAt) this.#schedule(item.dueAt)
  }

  /** Removes an item, if it is there. */
  remove(item: T): void {
    const { previousTimed: previous, nextTimed: next } = item
    if (previous === undefined || next === undefined) return
    previous.nextTimed = next
    next.previousTimed = previous
    item.previousTimed = undefined
    item.nextTimed = undefined
    const wasLastOfSpan = previous === next
    if (!wasLastOfSpan || previous === this.#latest) return
    const number = Math.floor(item.dueAt / spanMs)
    if (this.#spans.get(number)?.isEmpty === true) this.#spans.delete(number)
  }

  /** Stops the timer until the next item is added. */
  stop(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#wakeAt = Infinity
  }

  #schedule(at: number): void {
    this.#cancelTimer?.()
    this.#wakeAt = at
    const delayMs = Math.min(Math.max(0, Math.ceil(at - this.#clock.now())), delayMsMax)
    this.#cancelTimer = this.#clock.after(delayMs, () => {
      this.#wakeAt = Infinity
      this.#cancelTimer = undefined
      this.#reportDue(this.#clock.now())
      const next = this.#earliest()
      if (next < this.#wakeAt) this.#schedule(next)
    })
  }

  #reportDue(now: number): void {
    const due: T[] = []
    for (const [number, span] of this.#spans) {
      if (number * spanMs > now) continue
      for (const item of span.items()) if (item.dueAt <= now) due.push(item as T)
    }
    due.sort((a, b) => a.dueAt - b.dueAt)
    for (const item of due) {
      // an item before it may have removed it
      if (item.nextTimed === undefined) continue
      this.remove(item)
      this.#onDue(item)
    }
  }

  #earliest(): number {
    let first = Infinity
    for (const [number, span] of this.#spans) if (!span.isEmpty && number < first) first = number
    let earliest = Infinity
    for (const { dueAt } of this.#spans.get(first)?.items() ?? []) earliest = Math.min(earliest, dueAt)
    return earliest
  }
}
