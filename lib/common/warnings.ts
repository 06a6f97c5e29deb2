import type { ErrorCode } from './errors.js'

/** Remembered origins. Beyond this number, warnings can repeat. */
const placesMax = 1_000
const places = new Set<string>()

/** Prints an error without a listener as a process warning with its stack, once for each origin. */
export function warnUnheard(error: Error): void {
  const { name, message, code } = error as NodeJS.ErrnoException
  const lines = (error.stack ?? '').split('\n')
  const frames = lines.slice(lines.findIndex((line) => /^\s+at /.test(line))).join('\n')
  const place = frames === '' ? `${name}: ${message}` : frames
  if (!isFirst(place)) return
  const detail = `${frames}\n(there is no listener for the event error)`
  process.emitWarning(message, code === undefined ? { type: name, detail } : { type: name, detail, code })
}

/** Prints a probable mistake in a call as a process warning, once for each `place`. */
export function warnOnce(place: string, message: string, code: ErrorCode = 'ERR_OPTION'): void {
  if (isFirst(place)) process.emitWarning(message, { code })
}

/** Prints a process warning. The caller bounds their rate. */
export function warn(message: string, code: ErrorCode, detail: string): void {
  process.emitWarning(message, { code, detail })
}

/** Lets all warnings be printed again. For tests, which share a process. */
export function forgetWarnings(): void {
  places.clear()
}

function isFirst(place: string): boolean {
  if (places.has(place)) return false
  if (places.size >= placesMax) places.clear()
  places.add(place)
  return true
}
