import { naturalSortKey } from '../../http/live/key-order.js'

/** The narrow no-break space that separates a number from its unit. */
const narrowSpace = '\u202f'

/** Formats a size in bytes, such as `1.2 kB`. */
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

/** Formats a number with thousands separators, such as `12,345`. */
export function formatCount(value: number): string {
  return value.toLocaleString('en-US')
}

/** Formats a per-second rate, such as `0.40`, `12` or `1,234`. */
export function formatRate(value: number): string {
  return value === 0 || value >= 10 ? formatCount(Math.round(value)) : value.toFixed(value < 1 ? 2 : 1)
}

/** Formats a measured duration, such as `3.2 ms` or `1.5 s`. */
export function formatDuration(ms: number): string {
  if (ms < 10) return `${ms.toFixed(1)}${narrowSpace}ms`
  if (ms < 1_000) return `${Math.round(ms)}${narrowSpace}ms`
  return ms < 100_000 ? `${(ms / 1_000).toFixed(1)}${narrowSpace}s` : formatAge(ms)
}

/** Formats a delay measured between two clocks with 1 ms resolution, such as `<1 ms` or `3 ms`. */
export function formatLag(ms: number): string {
  return ms < 1 ? `<1${narrowSpace}ms` : formatDuration(ms < 10 ? Math.round(ms) : ms).replace('.0', '')
}

/** Formats an age, such as `5 s`, `3 min 20 s`, `2 h 5 min` or `4 d 3 h`. */
export function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1_000))
  if (seconds < 60) return `${seconds}${narrowSpace}s`
  const minutes = Math.floor(seconds / 60)
  if (minutes < 10) return formatInterval(seconds * 1_000)
  if (minutes < 60) return `${minutes}${narrowSpace}min`
  const hours = Math.floor(minutes / 60)
  if (hours < 24)
    return minutes % 60 === 0 ? `${hours}${narrowSpace}h` : `${hours}${narrowSpace}h ${minutes % 60}${narrowSpace}min`
  return hours < 240 ? formatInterval(hours * 3_600_000) : `${Math.floor(hours / 24)}${narrowSpace}d`
}

/** The units of an interval, with their lengths in ms. */
export const intervalUnits = [
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['min', 60_000],
  ['s', 1_000],
  ['ms', 1],
] as const

/** Formats a configured interval exactly, such as `1 min 30 s`. */
export function formatInterval(ms: number): string {
  let left = ms
  const parts = intervalUnits.flatMap(([unit, length]) => {
    const count = length === 1 ? left : Math.floor(left / length)
    left -= count * length
    return count === 0 ? [] : `${count}${narrowSpace}${unit}`
  })
  return parts.join(' ')
}

/** Formats a time of day, such as `13:05:07`. */
export function formatTime(at: number): string {
  return new Date(at).toLocaleTimeString('en-GB')
}

/** Formats a time of day with milliseconds, such as `13:05:07.250`. */
export function formatPreciseTime(at: number): string {
  return `${formatTime(at)}.${String(Math.floor(at) % 1_000).padStart(3, '0')}`
}

/** Formats a date and time, such as `2026-03-01 13:05:07`. */
export function formatDateTime(at: number): string {
  return `${new Date(at).toLocaleDateString('sv-SE')} ${formatTime(at)}`
}

/** Formats a number with a singular or plural noun, such as `1 peer` or `3 peers`. */
export function plural(n: number, one: string, many = `${one}s`): string {
  return `${formatCount(n)} ${n === 1 ? one : many}`
}

/** Lists up to `limit` names and counts the rest, as in `a, b and 3 more`. */
export function formatList(names: readonly string[], limit = 3): string {
  if (names.length <= limit) {
    return names.length < 2 ? (names[0] ?? '') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`
  }
  return `${names.slice(0, limit).join(', ')} and ${names.length - limit} more`
}

/** Compares names in natural order (see {@link naturalSortKey}). */
export function compareNames(a: string, b: string): number {
  return naturalSortKey(a) < naturalSortKey(b) ? -1 : 1
}

/**
 * Escapes characters that are invisible or change the text direction, because they could make a name from the network
 * look like another name.
 */
export function escapeInvisible(text: string): string {
  return text.replace(invisiblePattern, (character) => `\\u{${(character.codePointAt(0) ?? 0).toString(16)}}`)
}

/** Like {@link escapeInvisible}, but preserves line breaks. */
export function escapeInvisibleLines(text: string): string {
  return text.split('\n').map(escapeInvisible).join('\n')
}

/** Like {@link escapeInvisibleLines}, but for JSON text, which still has the same value afterward. */
export function escapeInvisibleJSON(json: string): string {
  return json.replace(invisiblePattern, (character) => {
    return character === '\n' ? character : `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`
  })
}

const invisiblePattern = new RegExp(
  '[\\u0000-\\u001f\\u007f-\\u009f\\u00ad\\u061c\\u180e\\u200b-\\u200f' +
    '\\u2028-\\u202e\\u2060-\\u206f\\ufeff\\ufff9-\\ufffb]',
  'g',
)
