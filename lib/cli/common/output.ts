import { stripVTControlCharacters } from 'node:util'
import { escapeControls, escapeControlsInLines } from '../../common/escapes.js'
import { redactRegistered } from '../../common/secrets.js'

/** Prints rows in columns. Removes control characters, because cells can contain text from other peers. */
export function printTable(head: readonly string[], rows: readonly (readonly string[])[]): void {
  const lines = [head, ...rows.map((row) => row.map((cell) => sanitize(cell)))]
  const widths = head.map((_, i) => Math.max(...lines.map((line) => line[i]?.length ?? 0)))
  for (const line of lines)
    print(
      line
        .map((cell, i) => cell.padEnd(widths[i] ?? 0))
        .join('  ')
        .trimEnd(),
    )
}

/** Prints a string as text, and any other value as JSON. */
export function printValue(value: unknown): void {
  if (typeof value === 'string') print(sanitize(value, { keepLines: true }))
  else printJSON(value)
}

/** Prints a value as one line of JSON, escaping characters that a terminal could interpret as control sequences. */
export function printJSON(value: unknown): void {
  print(escapeControls(JSON.stringify(value) ?? 'undefined'))
}

export function print(line: string): void {
  process.stdout.write(`${line}\n`)
}

/** Prints a warning or error message to stderr, with secrets redacted. */
export function warn(message: string): void {
  warnVerbatim(redactRegistered(message))
}

/** Prints a message from the user's application to stderr, without redacting it. */
export function warnVerbatim(message: string): void {
  process.stderr.write(`telepathine: ${sanitize(message)}\n`)
}

/** Stops Node.js from printing data loss warnings, because {@link logger} already prints them. */
export function suppressDuplicateLossWarnings(): void {
  const printers = process.listeners('warning')
  process.removeAllListeners('warning')
  process.on('warning', (warning: Error & { detail?: string }) => {
    if (!/^\(ERR_\w+, lost /.test(warning.detail ?? '')) for (const printer of printers) printer(warning)
  })
}

/** The logger for a peer that a command starts. It writes to stderr. */
export const logger = { warn: logLine, info: logLine }

function logLine(line: string): void {
  process.stderr.write(`${line}\n`)
}

/**
 * Strips ANSI escape sequences from a string, replaces other control characters with spaces, and escapes characters
 * that change the text direction. With `keepLines`, line breaks and tabs are preserved, and the string is returned
 * unchanged if stdout is not a terminal.
 */
export function sanitize(text: string, { keepLines = false } = {}): string {
  if (keepLines && !process.stdout.isTTY) return text
  // eslint-disable-next-line no-control-regex
  const control = keepLines ? /[\u0000-\u0008\u000b-\u001f\u007f-\u009f]/g : /[\u0000-\u001f\u007f-\u009f]/g
  return escapeControlsInLines(stripVTControlCharacters(text).replaceAll(control, ' '))
}

/** Formats a duration, such as `3s`, `12m`, `5h` or `2d`. */
export function formatShortAge(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1_000))
  if (seconds < 60) return `${seconds}s`
  if (seconds < 3_600) return `${Math.floor(seconds / 60)}m`
  return seconds < 86_400 ? `${Math.floor(seconds / 3_600)}h` : `${Math.floor(seconds / 86_400)}d`
}

/**
 * Shows the progress of a long task on a single, updating line on stderr. Prints nothing if stderr is not a terminal.
 */
export class Progress {
  readonly #isEnabled = process.stderr.isTTY

  show(text: string): void {
    const shown = sanitize(text).slice(0, Math.max(20, process.stderr.columns - 1))
    if (this.#isEnabled) process.stderr.write(`\r\u001b[K${shown}`)
  }

  clear(): void {
    if (this.#isEnabled) process.stderr.write('\r\u001b[K')
  }
}
