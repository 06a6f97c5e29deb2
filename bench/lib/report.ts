import type { Arguments } from './arguments.js'
import { meetsTarget, type MetricResult } from './metric-result.js'
import { formatTextTable } from './table.js'

export { readArguments, type Arguments, type SystemName } from './arguments.js'
export type { MetricResult } from './metric-result.js'

/**
 * Prints benchmark results as JSON lines, or as a table of median (min–max). Sets the exit code to 1 if any target is
 * missed.
 */
export function report(title: string, all: readonly MetricResult[], { json }: Pick<Arguments, 'json'>): void {
  const results = all.filter(isMeasured)
  if (results.some((result) => meetsTarget(result) === false)) process.exitCode = 1
  const notes = results.flatMap(({ name, note }) => (note === undefined ? [] : `  ${name}: ${note}`))
  const lines = json
    ? results.map((result) => JSON.stringify({ bench: title, ...result }))
    : [`${title}   median (min–max)`, ...formatTextTable(results), ...notes]
  process.stdout.write(`${lines.join('\n')}\n`)
}

function isMeasured({ ours, rivals, gaveUp }: MetricResult): boolean {
  return [ours, ...Object.values({ ...rivals }), ...Object.values({ ...gaveUp })].some((cell) => cell !== undefined)
}

/** Prints a progress message to stderr. */
export const log = (line: string): void => void process.stderr.write(`# ${line}\n`)
