import { describe } from '../common/arguments.js'
import type { Report } from '../common/warnings.js'
import { entryOverheadBytes } from '../gossip/config.js'
import type { Gossip } from '../gossip/gossip.js'
import type { Table } from '../gossip/tables/table.js'
import { sharesMax } from './share-sums.js'

/** About what a share counts toward `maxSharedBytes`. */
const shareBytes = entryOverheadBytes + 24
/** Existing shares can't be merged without downtime, so the warning comes early. */
const warningFraction = 1 / 5
/** While counters keep growing, the warning is counted and listed as a problem again at this interval. */
const repeatMs = 120_000

/** Warns well before the shares that restarts leave in counters reach a limit. It never scans the counters. */
export class CounterGrowth {
  /** Whether counters have grown since the last check, and may need a warning. */
  isCheckDue = false
  readonly #gossip: Gossip
  #shares = 0
  /** At index `n`, the number of counters that have more than `n` shares. */
  readonly #countersAbove: number[] = []
  /** The latest counter to have reached half of `sharesMax`. */
  #largest: Table | undefined
  #warnedAt = -Infinity

  constructor(gossip: Gossip) {
    this.#gossip = gossip
  }

  /** Called when a counter has gained a share. Returns whether a check has become due. */
  added(counter: Table): boolean {
    const { size } = counter
    this.#shares++
    this.#countersAbove[size - 1] = (this.#countersAbove[size - 1] ?? 0) + 1
    if (size >= sharesMax / 2) this.#largest = counter
    if (size === 1 || this.isCheckDue) return false
    return (this.isCheckDue = size >= sharesMax / 2 || this.#isExcessive(this.#bytesBeyond(1)))
  }

  /** Called when a counter has lost a share. */
  removed(counter: Table): void {
    this.#shares--
    ;(this.#countersAbove[counter.size] as number)--
    if (counter === this.#largest && counter.size < sharesMax / 2) this.#largest = undefined
  }

  /** Returns the warning, if one is due. */
  check(now: number): Report | undefined {
    const { view, tables, lastWrites } = this.#gossip
    // The number of peers is unknown until the join. However, a short-lived process may never get that far, and without
    // handoff, it adds to the shares on its disk every time.
    if (!view.hasJoined && (view.config.counterHandoff || !lastWrites.areTablesSaved)) return undefined
    this.isCheckDue = false
    const usage = this.#describeUsage(Math.max(tables.peersMost, view.liveWriterIds))
    if (usage === undefined || now < this.#warnedAt + repeatMs) return undefined
    this.#warnedAt = now
    return { code: 'ERR_TOO_LARGE', subject: 'counter shares', ...this.#explain(usage) }
  }

  #describeUsage(expectedShares: number): string | undefined {
    if (this.#largest !== undefined) {
      return `the counter ${describe(this.#largest.name)} has ${this.#largest.size} of at most ${sharesMax} shares`
    }
    const { limitBytes } = this.#gossip.tables.stats
    const bytes = this.#bytesBeyond(1)
    // Without handoff, the next deploy can double the shares, even if all of them are in use.
    const couldFill = !this.#gossip.view.config.counterHandoff && 2 * bytes >= limitBytes
    if (!couldFill && !this.#isExcessive(this.#bytesBeyond(expectedShares))) return undefined
    return `counter shares use about ${bytes} of the ${limitBytes} bytes in maxSharedBytes`
  }

  #explain(usage: string): Pick<Report, 'cause' | 'remedy'> {
    const cleanup = 'to free the existing shares, delete or collapse the counters (see docs/shared.md)'
    if (!this.#gossip.view.config.counterHandoff) {
      return {
        cause: `${usage}, and each restarted process adds more`,
        remedy: `enable the counterHandoff option; ${cleanup}`,
      }
    }
    if (this.#gossip.writerIds.hasCreatedEarly) {
      return {
        cause: `${usage}, probably because processes call add() before they have joined, as this one did`,
        remedy: `counterHandoff only works if you await joined() before the first add(); ${cleanup}`,
      }
    }
    return {
      cause:
        `${usage}, although counterHandoff is on: probably some processes call add() before joined(), exit without ` +
        'stop(), all restart together, or have run without the option',
      remedy: `await joined() and stop() in every process, and keep one with counterHandoff running; ${cleanup}`,
    }
  }

  /** The size of all shares other than the first `count` in each counter. */
  #bytesBeyond(count: number): number {
    let shares = this.#shares
    for (let n = 0; n < count; n++) shares -= this.#countersAbove[n] ?? 0
    return shares * shareBytes
  }

  #isExcessive(bytes: number): boolean {
    return bytes >= warningFraction * this.#gossip.tables.stats.limitBytes
  }
}
