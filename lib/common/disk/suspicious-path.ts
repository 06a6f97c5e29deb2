/**
 * Detects directory paths that are probably wrong. For example, an env file may pass `"/data"` including the quotes, so
 * that data isn't stored on the volume at `/data`. Such a path is never corrected or rejected, because it may already
 * contain data.
 */
import { createHash } from 'node:crypto'
import { resolve } from 'node:path'
import { escapeControls } from '../escapes.js'
import { redactRegistered, redactValue } from '../secrets.js'
import { type Report, reportToAllPeers } from '../warnings.js'
import { trimAndUnquote } from './text-files.js'

/**
 * Matches a path that accidentally includes its surrounding quotes, such as `"/data"`, even after the application has
 * appended to it or resolved it. An unpaired `'` is treated as an apostrophe.
 */
const quotedPathPattern = /^"|^'.*'(?:$|[\\/])|[\\/](["']).*\1$/s

/**
 * Paths that the CLI has already warned about. Its warning is preferred, because it names the setting that the user
 * actually wrote.
 */
const warnedPaths = new Set<string>()

/**
 * Returns a warning if a path is probably wrong.
 *
 * @param setting the setting's name as the user knows it, such as `option persistShared`
 * @param written the path before it is resolved or decoded
 * @param path the path that is actually used, if it differs from `written`
 */
export function getPathWarning(setting: string, written: string, path = written): Report | undefined {
  const issues = [
    quotedPathPattern.test(written.trim()) && 'quotes',
    written !== written.trim() && 'surrounding whitespace',
    /[\r\n]/.test(written.trim()) && 'line break',
    /^file:/i.test(trimAndUnquote(written).trim()) && 'file: prefix',
  ].filter((each) => each !== false)
  if (issues.length === 0) return undefined
  const what = `the ${issues.join(' and the ')}`
  // Other peers see `subject` and `cause`, so identify the path there by a hash. Only `detail` contains the path
  // itself.
  const id = createHash('sha256').update(resolve(path)).digest('hex').slice(0, 8)
  return {
    code: 'ERR_OPTION',
    subject: `${setting} ${id}`,
    cause: `${setting} treats ${what} as part of the path`,
    detail: `the directory in use is ${escapeControls(JSON.stringify(displayPath(path)))}`,
    remedy: `stop the process, move any existing data from there to the intended directory, and remove ${what}`,
  }
}

/** Reports the result of {@link getPathWarning} to all peers, once for each setting and directory. */
export function warnIfSuspiciousPath(setting: string, written: string, path = written): void {
  const warning = getUnreportedPathWarning(setting, written, path)
  if (warning !== undefined) reportToAllPeers(warning)
}

/** Like {@link getPathWarning}, but skips a path that was passed to {@link markPathReported}. */
export function getUnreportedPathWarning(setting: string, written: string, path = written): Report | undefined {
  return warnedPaths.has(written) ? undefined : getPathWarning(setting, written, path)
}

/** Keeps the library from repeating a warning that the CLI has printed. */
export function markPathReported(written: string): void {
  warnedPaths.add(written)
}

/**
 * Returns the absolute path for a log message. It is redacted first, because resolving can make a misplaced secret
 * unrecognizable.
 */
export function displayPath(path: string): string {
  const known = redactRegistered(path)
  const value = trimAndUnquote(known)
  return resolve(known.replace(value, () => redactValue(value)))
}
