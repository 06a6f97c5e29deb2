import { isUtf8 } from 'node:buffer'
import * as json5 from 'json5'
import { redactedError } from '../arguments.js'
import { TelepathineError } from '../errors.js'
import { decodeUTF16, readSmallFile } from './text-files.js'
import { escapeAmbiguousLiterals } from './literals.js'
import { throwRedacted } from '../secrets.js'
import { warnOnce } from '../warnings.js'

/**
 * Reads settings from a JSON file, tolerating comments, trailing commas, a byte order mark, and UTF-8 or UTF-16. A
 * process warning is emitted for a value in another encoding, a single backslash or an integer with too many digits.
 * See {@link escapeAmbiguousLiterals}.
 *
 * @param select picks the part that is needed; encoding errors in the rest are ignored
 * @throws TelepathineError `ERR_OPTION`, with the file and line in its message. System errors are rethrown.
 */
export async function readSettings(path: string, select = (content: unknown): unknown => content): Promise<unknown> {
  const bytes = await readSmallFile(path).catch(throwRedacted)
  const utf16 = decodeUTF16(bytes)
  const isDamaged = utf16 === undefined && !isUtf8(bytes)
  const text = utf16 ?? new TextDecoder().decode(bytes)
  let settings: unknown
  try {
    settings = select(parseSettings(text, path))
  } catch (error) {
    throw isDamaged ? new TelepathineError('ERR_OPTION', notUTF8Message(bytes, path)) : error
  }
  // Warn only if a selected value is affected. Invalid bytes in a comment are harmless.
  if (isDamaged && JSON.stringify(settings)?.includes('\uFFFD')) warnOnce(path, notUTF8Message(bytes, path))
  return settings
}

function parseSettings(given: string, path: string): unknown {
  const text = escapeAmbiguousLiterals(given, (line, note) =>
    warnOnce(`${path} ${note}`, `${path}, line ${line}: ${note}`),
  )
  if (text.trim() === '') throw redactedError('ERR_OPTION', `${path} must contain an object, got nothing`)
  try {
    return JSON.parse(text)
  } catch {
    // The file isn't strict JSON, so try JSON5.
  }
  try {
    // `default` is missing if ts-jest has compiled this file without `esModuleInterop`.
    return (json5.default ?? json5).parse(text)
  } catch (error) {
    const why = (error as Error).message.replace(/^JSON5: /, '')
    const hint = /\\"\s*(?:[,}\]]|$)/m.test(given) ? String.raw`; write a backslash before a closing quote as \\` : ''
    throw redactedError('ERR_OPTION', `${path}: ${why}${hint}`, { cause: error })
  }
}

function notUTF8Message(bytes: Buffer, path: string): string {
  const before = bytes.toString().split('\uFFFD', 1)[0] ?? ''
  const line = before.split(/\r\n?|\n/).length
  const byte = bytes[Buffer.byteLength(before)]?.toString(16).toUpperCase()
  const given = `got byte 0x${byte} on line ${line}`
  return `${path} must be UTF-8, ${given}: save it as UTF-8`
}
