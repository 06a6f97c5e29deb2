import { formatWithOptions } from 'node:util'

/** Writes a line to stderr, with the placeholders of `util.format`. */
export type Debug = (format: string, ...values: readonly unknown[]) => void

interface Output {
  readonly isTTY?: boolean
  write(text: string): unknown
}

const isOn = /^(yes|on|true|enabled|1)$/i
/** Numbers of ANSI colours that are legible on light and dark backgrounds. */
const colors = [6, 2, 3, 4, 5, 1]
const units = [
  [86_400_000, 'd'],
  [3_600_000, 'h'],
  [60_000, 'm'],
  [1_000, 's'],
] as const

/**
 * Returns the log of a part of the library. It does nothing unless the environment variable `DEBUG` selects the name:
 * `telepathine:peer`, `telepathine:*,-telepathine:host`. Variables and lines are those of the package `debug`, which
 * takes long to load. Each call reads the variable, so hot paths must not log.
 */
export function createDebug(name: string, env = process.env, output?: Output): Debug {
  const color = `\u001B[3${colors[Buffer.from(name).reduce((sum, byte) => sum + byte, 0) % colors.length]}`
  let patterns: string | undefined
  let isEnabled = false
  let last: number | undefined
  return (format, ...values) => {
    // `enable()` and `disable()` of the package `debug` change the variable at any time
    if (env['DEBUG'] !== patterns) {
      patterns = env['DEBUG']
      isEnabled = isSelected(name, patterns?.split(/[\s,]+/) ?? [])
    }
    if (!isEnabled) return
    const { DEBUG_COLORS, DEBUG_DEPTH, DEBUG_HIDE_DATE } = env
    const depth = DEBUG_DEPTH === undefined ? {} : { depth: Number(DEBUG_DEPTH) }
    const { isTTY = false } = output ?? process.stderr
    const hasColors = DEBUG_COLORS === undefined ? isTTY : isOn.test(DEBUG_COLORS)
    const text = formatWithOptions({ colors: hasColors, ...depth }, format, ...values)
    const now = Date.now()
    const sinceMs = now - (last ?? now)
    last = now
    const start = `  ${color};1m${name} \u001B[0m`
    const date = isOn.test(DEBUG_HIDE_DATE ?? '') ? '' : `${new Date(now).toISOString()} `
    const line = hasColors
      ? `${start}${text.replaceAll('\n', `\n${start}`)} ${color}m+${duration(sinceMs)}\u001B[0m`
      : `${date}${name} ${text}`
    ;(output ?? process.stderr).write(`${line}\n`)
  }
}

function isSelected(name: string, patterns: readonly string[]): boolean {
  const matches = (pattern: string): boolean => {
    const parts = pattern.split('*').map((part) => part.replace(/[^\w:]/g, String.raw`\$&`))
    return new RegExp(`^${parts.join('.*')}$`).test(name)
  }
  return patterns.some(matches) && !patterns.some((pattern) => pattern.startsWith('-') && matches(pattern.slice(1)))
}

function duration(ms: number): string {
  const [unitMs, unit] = units.find(([atLeastMs]) => ms >= atLeastMs) ?? [1, 'ms']
  return `${Math.round(ms / unitMs)}${unit}`
}
