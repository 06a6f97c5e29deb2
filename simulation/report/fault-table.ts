import { formatWithUnit } from './labels.js'

/** Calls that were made during a fault, and those of them that failed. */
export interface CallCounts {
  calls: number
  failed: number
}

/** What one fault of one sick peer has caused. */
export interface FaultResults {
  readonly fault: string
  /** Time until the first healthy peer declared the sick one dead; null: none did. */
  readonly droppedMs: number | null
  /** Number of healthy peers that did so. */
  readonly droppedBy: number
  /** Most returns of the sick peer that one healthy peer saw during the fault. */
  readonly flaps: number
  /** Longest time for which the sick peer lacked a write, until the end of the fault. */
  readonly writeMaxMs: number
  /** Deaths of healthy peers that healthy peers saw, and that the sick one saw, including the healing. */
  readonly falseDeaths: number
  readonly falseDeathsAtSick: number
  /** Calls without a key, and with one. */
  readonly plain: Readonly<CallCounts>
  readonly keyed: Readonly<CallCounts>
  /** Time from the healing until all peers agreed; null: they did not. */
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

/** The lines of a table with one row for each fault. */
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
