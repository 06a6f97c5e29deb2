/** A recording of one episode in a run, as plain data. All times are virtual milliseconds since the episode started. */
import { formatWithUnit } from '../report/labels.js'

/** The color of a state or a message. */
export type Tone = 'dim' | 'info' | 'good' | 'warn' | 'bad'

/** How the animation draws a peer that is in a given state. Each state has its own glyph, so that color is optional. */
export interface CellState {
  readonly glyph: string
  readonly tone: Tone
  readonly label: string
}

/** Records that the peer with index `peer` entered a new state. */
export interface StateChange {
  readonly atMs: number
  readonly peer: number
  readonly state: CellState
}

/** One line of text that describes what happens from `atMs` onward. `about` lists the peers that the text mentions. */
export interface Caption {
  readonly atMs: number
  readonly text: string
  readonly about: readonly number[]
}

/** A message between two peers, which the animation draws as an arrow. */
export interface Arrow {
  readonly from: number
  readonly to: number
  readonly sentMs: number
  /** When the message arrived, or undefined if it was lost. */
  readonly arrivedMs: number | undefined
  readonly tone: Tone
  /** The message's label, if a caption refers to it. */
  readonly label: string | undefined
}

/** One peer's metric over time, which the animation draws as a bar. The bar is full at `max`. */
export interface Gauge {
  readonly peer: number
  readonly label: string
  readonly max: number
  readonly decimals: number
  readonly samples: (readonly [atMs: number, value: number])[]
}

/** Everything that a recorder captured. Changes and captions are sorted by time. */
export interface Episode {
  /** Which part of the run this is, such as `crash 1 of 10`. */
  readonly part: string
  /** The indices of all peers, either in one group or split into the two sides of a partition. */
  readonly groups: readonly (readonly number[])[]
  /** When the partition between the groups heals. */
  readonly healedMs?: number | undefined
  /** The possible states, in legend order. */
  readonly states: readonly CellState[]
  /** Each peer's state before its first change. */
  readonly initial: CellState
  readonly changes: readonly StateChange[]
  readonly captions: readonly Caption[]
  readonly arrows: readonly Arrow[]
  readonly gauges: readonly Gauge[]
}

/** A recorded episode with its title and subtitle, ready to be played as an animation. */
export interface Film extends Episode {
  readonly title: string
  /** The run's settings, and which part of it is shown. */
  readonly subtitle: string
}

/** Returns each peer's state at a given time, by index. */
export function statesAt({ groups, initial, changes }: Film, atMs: number): CellState[] {
  const states = groups.flat().map(() => initial)
  for (const change of changes) {
    if (change.atMs > atMs) break
    states[change.peer] = change.state
  }
  return states
}

/** Returns a gauge's value at a given time. */
export function valueAt({ samples }: Gauge, atMs: number): number {
  return samples.findLast(([ms]) => ms <= atMs)?.[1] ?? 0
}

/** Formats a gauge's value for display. */
export function formatReading({ decimals }: Gauge, value: number): string {
  return value.toLocaleString('en', { minimumFractionDigits: decimals, maximumFractionDigits: decimals })
}

export function formatTime(ms: number): string {
  return ms < 100 ? `${ms.toFixed(1)} ms` : formatWithUnit(ms, 'ms')
}

/** Formats a count with its noun, such as `1 peer` or `2,000 peers`. */
export function formatCount(count: number, noun: string): string {
  return formatWithUnit(count, count === 1 ? noun : `${noun}s`)
}
