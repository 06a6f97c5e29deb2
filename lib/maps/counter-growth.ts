import { describeValue } from '../common/arguments.js'
import type { Clock } from '../common/time/clock.js'
import type { Report, Reporter } from '../common/warnings.js'
import { entryOverheadBytes } from '../gossip/config.js'
import type { Gossip } from '../gossip/gossip.js'
import type { Table } from '../gossip/tables/table.js'
import { maxShares } from './counter-totals.js'

/** The approximate number of bytes that one share counts toward `maxSharedBytes`. */
const estimatedShareBytes = entryOverheadBytes + 24
/**
 * Warn once extra shares use this fraction of the limit. It is low because existing shares can't be merged without
 * downtime.
 */
const warningFraction = 1 / 5
/** A share can arrive before its peer is known, so a check waits this long for the member list to catch up. */
const checkDelayMs = 5_000
/** While its cause persists, the warning is counted and listed as a problem again at this interval. */
const warningIntervalMs = 120_000

const cleanupAdvice = 'to free the existing shares, delete or collapse the counters (see docs/shared.md)'

/** The dependencies of {@link CounterGrowthMonitor}. */
export interface CounterGrowthMonitorDeps {
  readonly gossip: Gossip
  readonly clock: Clock
  readonly reporter: Reporter
}

/**
 * Warns well before the shares that restarted processes leave behind in counters reach a limit. It keeps running
 * totals, so it never scans the counters.
 */
export class CounterGrowthMonitor {
  /** Whether there are so many shares that a warning may be needed. */
  isCheckDue = false
  readonly #deps: CounterGrowthMonitorDeps
  #shares = 0
  /** At index `n`, the number of counters that have more than `n` shares. */
  readonly #countersAbove: number[] = []
  /** The latest counter to have reached half of `maxShares`. */
  #largest: Table | undefined
  /**
   * The number of shares per counter that is normal for this cluster. The peak is kept, because writer IDs in flight
   * aren't counted.
   */
  #expectedShares = 1
  #isRunning = false
  #cancelTimer: (() => void) | undefined
  #warnedAt = -Infinity

  constructor(deps: CounterGrowthMonitorDeps) {
    this.#deps = deps
  }

  /** Called when a counter has gained a share. */
  added(counter: Table): void {
    const { size } = counter
    this.#shares++
    this.#countersAbove[size - 1] = (this.#countersAbove[size - 1] ?? 0) + 1
    if (size >= maxShares / 2) this.#largest = counter
    if (size === 1 || this.isCheckDue) return
    this.isCheckDue = counter === this.#largest || this.#isExcessive(1)
    this.#scheduleCheck()
  }

  /** Called when a counter has lost a share. */
  removed(counter: Table): void {
    this.#shares--
    ;(this.#countersAbove[counter.size] as number)--
    if (counter === this.#largest && counter.size < maxShares / 2) this.#largest = undefined
  }

  /** Warnings wait until the peer is running, because only then are they listed as problems. */
  setRunning(isRunning: boolean): void {
    this.#isRunning = isRunning
    this.check()
  }

  #scheduleCheck(): void {
    if (!this.isCheckDue || !this.#isRunning) return
    this.#countWriters()
    this.#cancelTimer = this.#deps.clock.after(checkDelayMs, () => this.check())
  }

  #countWriters(): void {
    const { tables, view } = this.#deps.gossip
    this.#expectedShares = Math.max(this.#expectedShares, tables.peakPeerCount, view.liveWriterIds)
  }

  /** Warns if needed. Repeats while there are many shares, because maps can use up the rest of the limit. */
  check(): void {
    const { gossip, clock, reporter } = this.#deps
    this.#cancelTimer?.()
    this.isCheckDue = this.#largest !== undefined || this.#isExcessive(1)
    if (!this.isCheckDue) return
    this.#countWriters()
    const usage = clock.now() < this.#warnedAt + warningIntervalMs ? undefined : this.#describeUsage(gossip)
    this.#scheduleCheck()
    if (usage === undefined) return
    this.#warnedAt = clock.now()
    reporter.report({ code: 'ERR_TOO_LARGE', subject: 'counter shares', ...this.#explain(usage) })
  }

  #describeUsage({ view, tables, lastWrites, writerIds }: Gossip): string | undefined {
    if (this.#largest !== undefined) {
      return `the counter ${describeValue(this.#largest.name)} has ${this.#largest.size} of at most ${maxShares} shares`
    }
    const { valueBytes, limitBytes } = tables.stats
    // A process that adds shares to its disk on every start may never run long enough to count its peers.
    const growsDisk = lastWrites.areTablesSaved && (!view.config.counterHandoff || writerIds.hasCreatedBeforeJoin)
    // Peers that never increment a counter inflate the expected number of shares, so it is ignored once half of the
    // limit is used.
    const isGrowing = view.hasJoined && (2 * valueBytes >= limitBytes || this.#isExcessive(this.#expectedShares))
    if (!growsDisk && !isGrowing) return undefined
    return `counter shares use about ${this.#bytesBeyond(1)} of the ${limitBytes} bytes in maxSharedBytes`
  }

  #explain(usage: string): Pick<Report, 'cause' | 'remedy'> {
    const { view, writerIds } = this.#deps.gossip
    if (!view.config.counterHandoff) {
      return {
        cause: `${usage}, and each restarted process adds more`,
        remedy: `enable the counterHandoff option, or raise maxSharedBytes; ${cleanupAdvice}`,
      }
    }
    if (writerIds.hasCreatedBeforeJoin) {
      return {
        cause: `${usage}, probably because processes call add() before they have joined, as this one did`,
        remedy: `counterHandoff only works if you await joined() before the first add(); ${cleanupAdvice}`,
      }
    }
    const count = this.#expectedShares
    if (this.#largest === undefined && !this.#isExcessive(count)) {
      return {
        cause: `${usage}, and even with counterHandoff, a counter can need one per peer (up to ${count} so far)`,
        remedy: 'raise maxSharedBytes, and check that every process awaits joined() and stop()',
      }
    }
    return {
      cause:
        `${usage}, although counterHandoff is on: probably some processes call add() before joined(), exit without ` +
        'stop(), all restart together, or have run without the option',
      remedy: `await joined() and stop() in every process, and keep one with counterHandoff running; ${cleanupAdvice}`,
    }
  }

  /** The size of all shares other than the first `count` in each counter. */
  #bytesBeyond(count: number): number {
    let shares = this.#shares
    for (let n = 0; n < count; n++) shares -= this.#countersAbove[n] ?? 0
    return shares * estimatedShareBytes
  }

  #isExcessive(expectedShares: number): boolean {
    return this.#bytesBeyond(expectedShares) >= warningFraction * this.#deps.gossip.tables.stats.limitBytes
  }
}
