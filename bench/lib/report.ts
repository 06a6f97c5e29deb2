import type { Arguments } from './arguments.js'
import { meetsTarget, type Figure } from './figure.js'
import { formatTextTable } from './table.js'

export { readArguments, type Arguments, type SystemName } from './arguments.js'
export type { Figure } from './figure.js'

/** Prints figures as JSON lines, or as a table of median (min–max). Sets the exit code to 1 if any target is missed. */
export function report(title: string, all: readonly Figure[], { json }: Pick<Arguments, 'json'>): void {
  const figures = all.filter(isMeasured)
  if (figures.some((figure) => meetsTarget(figure) === false)) process.exitCode = 1
  const notes = figures.flatMap(({ name, note }) => (note === undefined ? [] : `  ${name}: ${note}`))
  const lines = json
    ? figures.map((figure) => JSON.stringify({ bench: title, ...figure }))
    : [`${title}   median (min–max)`, ...formatTextTable(figures), ...notes]
  process.stdout.write(`${lines.join('\n')}\n`)
}

function isMeasured({ ours, rivals, gaveUp }: Figure): boolean {
  return [ours, ...Object.values({ ...rivals }), ...Object.values({ ...gaveUp })].some((cell) => cell !== undefined)
}

/** Prints a progress message to stderr. */
export const log = (line: string): void => void process.stderr.write(`# ${line}\n`)
