import { meetsTarget, compareWithAlternatives, type MetricResult } from './metric-result.js'
import { alternativeNames, alternatives } from './alternatives.js'
import type { SampleStats } from './sample.js'

/** Arranges benchmark results as a table, omitting empty columns. */
function buildTable(results: readonly MetricResult[]): { head: string[]; rows: string[][] } {
  const columns: [title: string, cell: (result: MetricResult) => string][] = [
    ['figure', ({ name }) => name],
    ['unit', ({ unit }) => unit],
    ['ours', ({ ours }) => formatSample(ours)],
    ...alternativeNames.map((name): [string, (result: MetricResult) => string] => [
      alternatives[name].title,
      (result) => result.gaveUp?.[name] ?? formatSample(result.rivals?.[name]),
    ]),
    ['better', formatComparison],
    ['target', formatTarget],
  ]
  const used = columns.filter(([, cell], i) => i < 3 || results.some((result) => cell(result) !== ''))
  return { head: used.map(([title]) => title), rows: results.map((result) => used.map(([, cell]) => cell(result))) }
}

/** Formats benchmark results as a table for a terminal. */
export function formatTextTable(results: readonly MetricResult[]): string[] {
  const { head, rows } = buildTable(results)
  const all = [head, ...rows]
  const widths = head.map((_, column) => Math.max(...all.map((row) => row[column]?.length ?? 0)))
  return all.map((row) =>
    row
      .map((cell, column) => cell.padEnd(widths[column] ?? 0))
      .join('  ')
      .trimEnd(),
  )
}

/** Names the winner between this library and the best alternative, with the ratio of their medians. */
export function formatComparison(result: MetricResult): string {
  const comparison = compareWithAlternatives(result)
  if (comparison === undefined) return ''
  const times = Number.isFinite(comparison.times) ? `, ${formatNumber(comparison.times)}×` : ''
  const better = `${comparison.isAhead ? 'telepathine' : comparison.rival}${times}`
  return { ahead: better, level: `tie (${better})`, behind: `**${better}**` }[comparison.result]
}

function formatTarget(result: MetricResult): string {
  if (result.target === undefined) return ''
  return `≤ ${formatNumber(result.target.atMost)}, ${meetsTarget(result) === true ? 'met' : 'MISSED'}`
}

/** Formats a sample as median (min–max). */
function formatSample(measured: SampleStats | undefined): string {
  if (measured === undefined) return ''
  const { median, min, max, count } = measured
  return count === 1 ? formatNumber(median) : `${formatNumber(median)} (${formatNumber(min)}–${formatNumber(max)})`
}

/**
 * Formats a number for display. Integer digits are kept, and decimals are rounded to two or three significant digits in
 * total.
 */
export function formatNumber(value: number): string {
  if (Number.isInteger(value) || Math.abs(value) >= 1_000) return Math.round(value).toLocaleString('en-US')
  const size = Math.abs(value)
  if (size < 0.1) return value.toPrecision(2)
  return value.toFixed(size >= 100 ? 0 : size >= 10 ? 1 : 2)
}
