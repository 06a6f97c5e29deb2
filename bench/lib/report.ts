import type { Arguments } from './arguments.js'
import { reasonOf, type Figure } from './figure.js'
import { plain } from './table.js'

export { readArguments, type Arguments, type Side } from './arguments.js'
export type { Figure } from './figure.js'

/** Prints figures as JSON lines, or as a table of median (min–max). */
export function report(title: string, figures: readonly Figure[], { json }: Pick<Arguments, 'json'>): void {
  if (json) {
    for (const figure of figures) process.stdout.write(`${JSON.stringify({ bench: title, ...figure })}\n`)
    return
  }
  const notes = figures.flatMap((figure) => {
    const reason = reasonOf(figure)
    return [figure.note, reason && `why it is behind: ${reason}`].flatMap((text) =>
      text ? `  ${figure.name}: ${text}` : [],
    )
  })
  process.stdout.write(`${[`${title}   median (min–max)`, ...plain(figures), ...notes].join('\n')}\n\n`)
}

/** Prints a progress message to stderr. */
export const log = (line: string): void => void process.stderr.write(`# ${line}\n`)
