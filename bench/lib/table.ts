import { meetsTarget, compareWithRivals, type Figure } from './figure.js'
import { rivalNames, rivals } from './rivals.js'
import type { Sample } from './sample.js'

/** Formats figures as a table, without empty columns. */
function table(figures: readonly Figure[]): { head: string[]; rows: string[][] } {
  const columns: [title: string, cell: (figure: Figure) => string][] = [
    ['figure', ({ name }) => name],
    ['unit', ({ unit }) => unit],
    ['ours', ({ ours }) => writeSample(ours)],
    ...rivalNames.map((name): [string, (figure: Figure) => string] => [
      rivals[name].title,
      (figure) => figure.gaveUp?.[name] ?? writeSample(figure.rivals?.[name]),
    ]),
    ['better', writeComparison],
    ['target', writeTarget],
  ]
  const used = columns.filter(([, cell], i) => i < 3 || figures.some((figure) => cell(figure) !== ''))
  return { head: used.map(([title]) => title), rows: figures.map((figure) => used.map(([, cell]) => cell(figure))) }
}

/** Formats figures as a table for a terminal. */
export function plain(figures: readonly Figure[]): string[] {
  const { head, rows } = table(figures)
  const all = [head, ...rows]
  const widths = head.map((_, column) => Math.max(...all.map((row) => row[column]?.length ?? 0)))
  return all.map((row) =>
    row
      .map((cell, column) => cell.padEnd(widths[column] ?? 0))
      .join('  ')
      .trimEnd(),
  )
}

/** Names the better of ours and the best rival, and the factor between their medians. */
export function writeComparison(figure: Figure): string {
  const stands = compareWithRivals(figure)
  if (stands === undefined) return ''
  const times = Number.isFinite(stands.times) ? `, ${writeNumber(stands.times)}×` : ''
  const better = `${stands.isAhead ? 'telepathine' : stands.rival}${times}`
  return { ahead: better, level: `tie (${better})`, behind: `**${better}**` }[stands.result]
}

function writeTarget(figure: Figure): string {
  if (figure.target === undefined) return ''
  return `≤ ${writeNumber(figure.target.atMost)}, ${meetsTarget(figure) === true ? 'met' : 'MISSED'}`
}

/** Formats a sample as median (min–max). */
function writeSample(measured: Sample | undefined): string {
  if (measured === undefined) return ''
  const { median, min, max, count } = measured
  return count === 1 ? writeNumber(median) : `${writeNumber(median)} (${writeNumber(min)}–${writeNumber(max)})`
}

/** Formats a number with about three digits. */
export function writeNumber(value: number): string {
  if (Number.isInteger(value) || Math.abs(value) >= 1_000) return Math.round(value).toLocaleString('en-US')
  const size = Math.abs(value)
  if (size < 0.1) return value.toPrecision(2)
  return value.toFixed(size >= 100 ? 0 : size >= 10 ? 1 : 2)
}
