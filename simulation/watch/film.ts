/** The recording of one episode of a run, as plain data. All times are virtual milliseconds since its beginning. */
import { formatWithUnit } from '../report/labels.js'

/** Colour of a state or a message. */
export type Tone = 'dim' | 'info' | 'good' | 'warn' | 'bad'

/** What a peer's cell shows. Each state has its own glyph, so that colours are optional. */
export interface CellState {
  readonly glyph: string
  readonly tone: Tone
  readonly label: string
}

/** The peer with the index `peer` enters a state. */
export interface StateChange {
  readonly atMs: number
  readonly peer: number
  readonly state: CellState
}

/** One line about what happens from `atMs` on. `about` are the peers that it names. */
export interface Caption {
  readonly atMs: number
  readonly text: string
  readonly about: readonly number[]
}

/** A message between two peers. */
export interface Arrow {
  readonly from: number
  readonly to: number
  readonly sentMs: number
  /** Undefined: it was lost. */
  readonly arrivedMs: number | undefined
  readonly tone: Tone
  /** What it is, if a caption is about this message. */
  readonly label: string | undefined
}

/** A number of one peer over time. Its bar is full at `max`. */
export interface Gauge {
  readonly peer: number
  readonly label: string
  readonly max: number
  readonly decimals: number
  readonly samples: (readonly [atMs: number, value: number])[]
}

/** What a recorder has seen. Changes and captions are sorted by time. */
export interface Episode {
  /** Which part of the run this is, such as `crash 1 of 10`. */
  readonly part: string
  /** Indices of all peers, in one group or in the two sides of a partition. */
  readonly groups: readonly (readonly number[])[]
  /** When the network between the groups heals. */
  readonly healedMs?: number | undefined
  /** In the order of the legend. */
  readonly states: readonly CellState[]
  /** State of each peer before its first change. */
  readonly initial: CellState
  readonly changes: readonly StateChange[]
  readonly captions: readonly Caption[]
  readonly arrows: readonly Arrow[]
  readonly gauges: readonly Gauge[]
}

/** An episode with its headings. */
export interface Film extends Episode {
  readonly title: string
  /** Settings of the run, and the part that is shown. */
  readonly subtitle: string
}

/** The state of each peer at a time, by index. */
export function statesAt({ groups, initial, changes }: Film, atMs: number): CellState[] {
  const states = groups.flat().map(() => initial)
  for (const change of changes) {
    if (change.atMs > atMs) break
    states[change.peer] = change.state
  }
  return states
}

/** The value of a gauge at a time. */
export function valueAt({ samples }: Gauge, atMs: number): number {
  return samples.findLast(([ms]) => ms <= atMs)?.[1] ?? 0
}

/** Writes a value of a gauge. */
export function formatReading({ decimals }: Gauge, value: number): string {
  return value.toLocaleString('en', { minimumFractionDigits: decimals, maximumFractionDigits: decimals })
}

/** Writes a time. */
export function formatTime(ms: number): string {
  return ms < 100 ? `${ms.toFixed(1)} ms` : formatWithUnit(ms, 'ms')
}

/** Writes a count with its noun: `1 peer`, `2,000 peers`. */
export function formatCount(count: number, noun: string): string {
  return formatWithUnit(count, count === 1 ? noun : `${noun}s`)
}
