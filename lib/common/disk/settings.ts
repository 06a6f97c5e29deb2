import { isUtf8 } from 'node:buffer'
import * as json5 from 'json5'
import { redactedError } from '../arguments.js'
import { TelepathineError } from '../errors.js'
import { decodeUTF16, readBytes } from './text-files.js'
import { escapeAmbiguousLiterals } from './literals.js'
import { throwRedacted } from '../secrets.js'
import { warnOnce } from '../warnings.js'

/**
 * Reads settings from a JSON file in the forms that people and editors save: with comments and trailing commas, with a
 * byte-order mark, in UTF-8 or UTF-16. A value in another encoding causes a process warning. So do
 * a single backslash and an integer with too many digits; see {@link asMeant}.
 *
 * @param part selects the needed part; the rest may be damaged
 * @throws TelepathineError `ERR_OPTION` names file and line. Errors of the system are passed on.
 */
export async function readSettings(path: string, select = (content: unknown): unknown => content): Promise<unknown> {
  const bytes = await readBytes(path).catch(throwRedacted)
  const utf16 = decodeUTF16(bytes)
  const isDamaged = utf16 === undefined && !isUtf8(bytes)
  const text = utf16 ?? new TextDecoder().decode(bytes)
  let settings: unknown
  try {
    settings = select(parse(text, path))
  } catch (error) {
    throw isDamaged ? new TelepathineError('ERR_OPTION', notUTF8Message(bytes, path)) : error
  }
  // a damaged comment does no harm
  if (isDamaged && JSON.stringify(settings)?.includes('\uFFFD')) warnOnce(path, notUTF8Message(bytes, path))
  return settings
}

function parse(given: string, path: string): unknown {
  const text = escapeAmbiguousLiterals(given, (line, note) =>
    warnOnce(`${path} ${note}`, `${path}, line ${line}: ${note}`),
  )
  if (text.trim() === '') throw redactedError('ERR_OPTION', `${path} must contain an object, got nothing`)
  try {
    return JSON.parse(text)
  } catch {
    // what is not strictly JSON may still be clear
  }
  try {
    // there is no `default` after ts-jest has converted this file without `esModuleInterop`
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
