import { invalidArgument } from '../../common/arguments.js'

export const maxNameBytes = 200
export const maxKeyBytes = 512
export const maxValueBytes = 1 << 20

export function isKey(key: unknown): boolean {
  return isValidString(key, 1, maxKeyBytes)
}

export function checkString(name: string, text: unknown, minBytes: number, maxBytes: number): void {
  if (isValidString(text, minBytes, maxBytes)) return
  throw invalidArgument(name, text, `a well-formed string of ${minBytes} to ${maxBytes} bytes`, 'ERR_KEY')
}

/**
 * Checks the length of a string and rejects lone surrogates. UTF-8 can't encode those, so two different keys would be
 * stored as the same bytes.
 */
function isValidString(text: unknown, minBytes: number, maxBytes: number): boolean {
  const bytes = typeof text === 'string' && text.isWellFormed() ? Buffer.byteLength(text) : -1
  return bytes >= minBytes && bytes <= maxBytes
}
