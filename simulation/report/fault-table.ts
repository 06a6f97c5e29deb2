import { formatWithUnit } from './labels.js'

/** How many calls were made during a fault, and how many of them failed. */
export interface CallCounts {
  calls: number
  failed: number
}

/** The measured effects of one fault on the degraded ("sick") peer and the rest of the cluster. */
export interface FaultResults {
  readonly fault: string
  /** Time until the first healthy peer declared the degraded peer dead, or null if none did. */
  readonly droppedMs: number | null
  /** Number of healthy peers that declared the degraded peer dead. */
  readonly droppedBy: number
  /** The highest number of times that any one healthy peer saw the degraded peer come back during the fault. */
  readonly flaps: number
  /**
   * The longest time that a write took to reach the degraded peer. A write that never arrived is measured up to the end
   * of the fault.
   */
  readonly writeMaxMs: number
  /**
   * How many times a healthy peer was wrongly declared dead. `falseDeaths` counts declarations by other healthy peers,
   * and `falseDeathsAtSick` those by the degraded peer. Both include the recovery period.
   */
  readonly falseDeaths: number
  readonly falseDeathsAtSick: number
  /** The counts for calls without a routing key. `keyed` has the counts for calls with a routing key. */
  readonly plain: Readonly<CallCounts>
  readonly keyed: Readonly<CallCounts>
  /** Time from removing the fault until all peers converged, or null if they didn't. */
  readonly convergedMs: number | null
}

const columns: readonly (readonly [above: string, below: string, cell: (row: FaultResults) => string])[] = [
  ['', 'fault', ({ fault }) => fault],
  [
    'sick peer',
    'dropped',
    ({ droppedMs: ms, droppedBy }) => (ms === null ? 'no' : `${formatSeconds(ms)}, by ${droppedBy}`),
  ],
  ['', 'flaps', ({ flaps }) => String(flaps)],
  ['false deaths', 'healthy/sick', ({ falseDeaths, falseDeathsAtSick }) => `${falseDeaths} / ${falseDeathsAtSick}`],
  ['failed calls', 'without key', ({ plain }) => formatFailures(plain)],
  ['failed calls', 'with key', ({ keyed }) => formatFailures(keyed)],
  ['slowest', 'write', ({ writeMaxMs }) => formatSeconds(writeMaxMs)],
  ['healed', 'after', ({ convergedMs }) => (convergedMs === null ? 'never' : formatSeconds(convergedMs))],
]

/** Returns the lines of a table with one row per fault. */
export function formatFaultTable(rows: readonly FaultResults[]): string[] {
  const padded = columns.map(([above, below, cell]) => {
    const texts = [above, below, ...rows.map(cell)]
    const width = Math.max(...texts.map(({ length }) => length))
    return texts.map((text) => text.padEnd(width))
  })
  return Array.from({ length: rows.length + 2 }, (_, line) =>
    padded
      .map((texts) => texts[line])
      .join('  ')
      .trimEnd(),
  )
}

function formatFailures({ calls, failed }: CallCounts): string {
  return `${formatWithUnit(failed, '')} of ${formatWithUnit(calls, '')}`
}

function formatSeconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1)} s`
}
