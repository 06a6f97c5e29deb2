/** Narrow no-break space between a number and its unit. */
const narrowSpace = '\u202f'

/** `1.2 kB` */
export function formatBytes(value: number): string {
  const units = ['B', 'kB', 'MB', 'GB', 'TB']
  let unit = 0
  let left = value
  while (left >= 999.5 && unit < units.length - 1) {
    left /= 1_000
    unit++
  }
  return `${unit === 0 || left >= 99.5 ? Math.round(left) : left.toFixed(1)}${narrowSpace}${units[unit]}`
}

/** `12,345` */
export function formatCount(value: number): string {
  return value.toLocaleString('en-US')
}

/** A rate per second: `0.40`, `12`, `1,234`. */
export function formatRate(value: number): string {
  return value === 0 || value >= 10 ? formatCount(Math.round(value)) : value.toFixed(value < 1 ? 2 : 1)
}

/** A measured duration: `3.2 ms`, `1.5 s`. */
export function formatDuration(ms: number): string {
  if (ms < 10) return `${ms.toFixed(1)}${narrowSpace}ms`
  if (ms < 1_000) return `${Math.round(ms)}${narrowSpace}ms`
  return ms < 100_000 ? `${(ms / 1_000).toFixed(1)}${narrowSpace}s` : formatAge(ms)
}

/** A duration between two clocks with a resolution of 1 ms: `<1 ms`, `3 ms`. */
export function formatLag(ms: number): string {
  return ms < 1 ? `<1${narrowSpace}ms` : formatDuration(ms < 10 ? Math.round(ms) : ms).replace('.0', '')
}

/** An age: `5 s`, `3 min`, `2 h 5 min`, `4 d`. */
export function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1_000))
  if (seconds < 60) return `${seconds}${narrowSpace}s`
  const minutes = Math.floor(seconds / 60)
  if (minutes < 60) return `${minutes}${narrowSpace}min`
  const hours = Math.floor(minutes / 60)
  if (hours < 24)
    return minutes % 60 === 0 ? `${hours}${narrowSpace}h` : `${hours}${narrowSpace}h ${minutes % 60}${narrowSpace}min`
  return `${Math.floor(hours / 24)}${narrowSpace}d`
}

/** `13:05:07` */
export function formatTime(at: number): string {
  return new Date(at).toLocaleTimeString('en-GB')
}

/** `13:05:07.250` */
export function formatPreciseTime(at: number): string {
  return `${formatTime(at)}.${String(Math.floor(at) % 1_000).padStart(3, '0')}`
}

/** `2026-03-01 13:05:07` */
export function formatDateTime(at: number): string {
  return `${new Date(at).toLocaleDateString('sv-SE')} ${formatTime(at)}`
}

/** A number with its noun: `1 peer`, `3 peers`. */
export function plural(n: number, one: string, many = `${one}s`): string {
  return `${formatCount(n)} ${n === 1 ? one : many}`
}

/** The first names of a list: `a, b and 3 more`. */
export function formatList(names: readonly string[], limit = 3): string {
  if (names.length <= limit) {
    return names.length < 2 ? (names[0] ?? '') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`
  }
  return `${names.slice(0, limit).join(', ')} and ${names.length - limit} more`
}

/** A sort key with padded numbers, so that 9 sorts before 10. */
export function naturalSortKey(name: string): string {
  return name.replace(/\d+/g, (digits) => digits.padStart(6, '0'))
}

/** Compares names for `sort`; see {@link sortable}. */
export function compareNames(a: string, b: string): number {
  return naturalSortKey(a) < naturalSortKey(b) ? -1 : 1
}

/**
 * Escapes invisible characters and those that change the text direction. With them, a name from the network could look
 * like another name.
 */
export function escapeInvisible(text: string): string {
  return text.replace(invisiblePattern, (character) => `\\u{${(character.codePointAt(0) ?? 0).toString(16)}}`)
}

/** As {@link visible}, for a text of several lines. */
export function escapeInvisibleLines(text: string): string {
  return text.split('\n').map(escapeInvisible).join('\n')
}

const invisiblePattern = new RegExp(
  '[\\u0000-\\u001f\\u007f-\\u009f\\u00ad\\u061c\\u180e\\u200b-\\u200f' +
    '\\u2028-\\u202e\\u2060-\\u206f\\ufeff\\ufff9-\\ufffb]',
  'g',
)
