import { describeValue } from '../common/arguments.js'
import type { Clock } from '../common/time/clock.js'
import type { Reporter } from '../common/warnings.js'
import { entryOverheadBytes } from '../gossip/config.js'
import type { Gossip } from '../gossip/gossip.js'
import type { Table } from '../gossip/tables/table.js'
import { type CounterTotals, maxShares } from './counter-totals.js'

/** The approximate size of one counter share, in bytes, as counted toward `maxSharedBytes`. */
const estimatedShareBytes = entryOverheadBytes + 24
/**
 * The fraction of `maxSharedBytes` that surplus counter shares may use before a warning is reported. It is low so that
 * the warning comes early, because existing shares can't be merged without downtime.
 */
const shareWarningThreshold = 1 / 5
/**
 * How long to delay the growth check. A counter share can arrive before the peer that wrote it is known, so the member
 * list needs time to catch up.
 */
const checkDelayMs = 5_000
/**
 * How often the warning is reported again while its cause persists, so that it is counted again and stays in the peer's
 * problem list.
 */
const warningIntervalMs = 120_000

const remedy =
  'await joined() before the first add() and stop() before exiting, or raise maxSharedBytes; ' +
  'to free the existing shares, delete or collapse the counters (see docs/shared.md)'

/** The dependencies of {@link CounterGrowthMonitor}. */
export interface CounterGrowthMonitorDeps {
  readonly gossip: Gossip
  readonly clock: Clock
  readonly reporter: Reporter
}

/**
 * Warns when counters accumulate too many shares, well before they reach a limit. This happens because a restarted
 * process can leave its old shares behind. The monitor keeps running totals, so it never scans the counters.
 */
export class CounterGrowthMonitor {
  /** Whether there are so many shares that a warning might be needed. */
  isCheckDue = false
  readonly #deps: CounterGrowthMonitorDeps
  readonly #totals: CounterTotals
  #shareCount = 0
  /** At index `n`, the number of counters that have more than `n` shares. */
  readonly #countersWithMoreShares: number[] = []
  /** The counter that most recently grew to at least half of `maxShares`, if it is still that large. */
  #oversizedCounter: Table | undefined
  /**
   * The expected number of shares per counter, based on the cluster's number of peers and of writer IDs (the IDs under
   * which shares are stored). It never decreases, because the current count misses any ID that is being handed off
   * between peers.
   */
  #expectedSharesPerCounter = 1
  #isRunning = false
  #cancelTimer: (() => void) | undefined
  #warnedAt = -Infinity

  constructor(deps: CounterGrowthMonitorDeps, totals: CounterTotals) {
    this.#deps = deps
    this.#totals = totals
  }

  /** Called when a counter has gained a share. */
  handleShareAdded(counter: Table): void {
    const size = this.#totals.countShares(counter)
    this.#shareCount++
    this.#countersWithMoreShares[size - 1] = (this.#countersWithMoreShares[size - 1] ?? 0) + 1
    if (size >= maxShares / 2) this.#oversizedCounter = counter
    if (size === 1 || this.isCheckDue) return
    this.isCheckDue = counter === this.#oversizedCounter || this.#hasTooManyShares(1)
    this.#scheduleCheck()
  }

  /** Called when a counter has lost a share. */
  handleShareRemoved(counter: Table): void {
    const size = this.#totals.countShares(counter)
    this.#shareCount--
    ;(this.#countersWithMoreShares[size] as number)--
    if (counter === this.#oversizedCounter && size < maxShares / 2) this.#oversizedCounter = undefined
  }

  /**
   * Starts or stops the periodic checks. They only run while the peer is running, because a warning isn't added to its
   * problem list at other times.
   */
  setRunning(isRunning: boolean): void {
    this.#isRunning = isRunning
    this.check()
  }

  #scheduleCheck(): void {
    if (!this.isCheckDue || !this.#isRunning) return
    this.#updateExpectedShares()
    this.#cancelTimer = this.#deps.clock.after(checkDelayMs, () => this.check())
  }

  #updateExpectedShares(): void {
    const { tables, view } = this.#deps.gossip
    this.#expectedSharesPerCounter = Math.max(this.#expectedSharesPerCounter, tables.peakPeerCount, view.liveWriterIds)
  }

  /**
   * Reports a warning if counter shares use too much memory. The check repeats for as long as there are many shares,
   * even if their number is stable, because maps can use up the rest of `maxSharedBytes`.
   */
  check(): void {
    const { gossip, clock, reporter } = this.#deps
    this.#cancelTimer?.()
    this.isCheckDue = this.#oversizedCounter !== undefined || this.#hasTooManyShares(1)
    if (!this.isCheckDue) return
    this.#updateExpectedShares()
    const usage = clock.now() < this.#warnedAt + warningIntervalMs ? undefined : this.#describeUsage(gossip)
    this.#scheduleCheck()
    if (usage === undefined) return
    this.#warnedAt = clock.now()
    const cause = `${usage}, and a restarted process can add more`
    reporter.report({ code: 'ERR_TOO_LARGE', subject: 'counter shares', cause, remedy })
  }

  #describeUsage({ view, tables, lastWrites, writerIds }: Gossip): string | undefined {
    if (this.#oversizedCounter !== undefined) {
      const count = this.#totals.countShares(this.#oversizedCounter)
      return `the counter ${describeValue(this.#oversizedCounter.name)} has ${count} of at most ${maxShares} shares`
    }
    const { valueBytes, limitBytes } = tables.stats
    // If every restart adds shares to the `persistShared` directory, warn regardless of the cluster's size, because the
    // process might never run long enough to learn how many peers there are.
    const growsDisk = lastWrites.areTablesSaved && (!view.config.counterHandoff || writerIds.hasCreatedIdBeforeJoin)
    // Once half of `maxSharedBytes` is used, warn regardless of `#expectedSharesPerCounter`. That estimate is too high
    // if some peers never increment a counter.
    const isGrowing =
      view.hasJoined && (2 * valueBytes >= limitBytes || this.#hasTooManyShares(this.#expectedSharesPerCounter))
    if (!growsDisk && !isGrowing) return undefined
    return `counter shares use about ${this.#extraShareBytes(1)} of the ${limitBytes} bytes in maxSharedBytes`
  }

  /**
   * Returns the estimated total size of all counter shares in bytes, excluding the first `count` shares of each
   * counter.
   */
  #extraShareBytes(count: number): number {
    let shares = this.#shareCount
    for (let n = 0; n < count; n++) shares -= this.#countersWithMoreShares[n] ?? 0
    return shares * estimatedShareBytes
  }

  #hasTooManyShares(expectedShares: number): boolean {
    return this.#extraShareBytes(expectedShares) >= shareWarningThreshold * this.#deps.gossip.tables.stats.limitBytes
  }
}
