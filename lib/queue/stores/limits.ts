import { refuse } from '../../common/arguments.js'

export const nameBytesMax = 200
export const keyBytesMax = 512
export const valueBytesMax = 1 << 20

export function isKey(key: unknown): boolean {
  return isText(key, 1, keyBytesMax)
}

export function checkText(name: string, text: unknown, bytesMin: number, bytesMax: number): void {
  if (isText(text, bytesMin, bytesMax)) return
  throw refuse(name, text, `a well-formed string of ${bytesMin} to ${bytesMax} bytes`, 'ERR_KEY')
}

/** Refuses lone surrogates: UTF-8 cannot encode them, so two different keys would be stored as the same bytes. */
function isText(text: unknown, bytesMin: number, bytesMax: number): boolean {
  const bytes = typeof text === 'string' && text.isWellFormed() ? Buffer.byteLength(text) : -1
  return bytes >= bytesMin && bytes <= bytesMax
}
