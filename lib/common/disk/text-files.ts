import { createReadStream } from 'node:fs'
import { redactedError } from '../arguments.js'
import { minSecretLength } from '../secrets.js'

const maxFileBytes = 16 << 20

/** Reads a PEM key or certificates from a file. Use {@link normalizePEM} to normalize the result. */
export async function readPEM(path: string): Promise<string> {
  const bytes = await readSmallFile(path)
  // Comments around the key may be in any encoding, but the key itself is ASCII.
  return decodeUTF16(bytes) ?? bytes.toString('latin1')
}

/**
 * Normalizes a PEM key or certificates for OpenSSL. Some editors save UTF-16 or end lines with only a carriage return,
 * env files put everything on one line with an escaped newline or a space for each line break, and YAML adds
 * indentation.
 *
 * Input in which OpenSSL can already find a block is returned unchanged, apart from decoding UTF-16. Commented-out
 * lines are always ignored.
 */
export function normalizePEM<T extends string | Uint8Array>(given: T): T | string {
  const decoded = typeof given === 'string' ? undefined : decodeUTF16(given)
  const text = decoded ?? (typeof given === 'string' ? given : Buffer.from(given).toString('latin1'))
  if (/^-----BEGIN [^-\r\n]+-----[ \t]*\r?\n[^-]*\n-----END /m.test(text)) return decoded ?? given
  const lines = text.split(/(?:\\[rn]|[\r\n])+/).map((line) => line.trim().replace(/^["']/, ''))
  const blocks = lines
    .filter((line) => /^[\w+/=-]/.test(line))
    .join('\n')
    .matchAll(/(?:^|(?<=----- ))-----BEGIN ([A-Z ]+)-----([^-]+)-----END \1-----/gm)
  const plain = Array.from(blocks, ([, label = '', body = '']) => {
    const rows = body.replaceAll(/\s/g, '').match(/.{1,64}/g) ?? []
    return [`-----BEGIN ${label}-----`, ...rows, `-----END ${label}-----`, ''].join('\n')
  })
  return plain.length === 0 ? (decoded ?? given) : plain.join('')
}

/**
 * Strips surrounding quotes and whitespace from a secret. If the result would be shorter than the minimum length, the
 * secret is returned unchanged.
 */
export function trimSecret(secret: string, kind: keyof typeof minSecretLength): string {
  const bare = trimAndUnquote(secret)
  return bare.length < minSecretLength[kind] ? secret : bare
}

/**
 * Strips the characters that files, shells and editors add around a value: a byte order mark, whitespace, line breaks
 * and quotes.
 */
export function trimAndUnquote(text: string): string {
  return text.trim().replace(/^(["'])(.*)\1$/s, '$2')
}

/** Reads a small file, such as a configuration file. */
export async function readSmallFile(path: string): Promise<Buffer> {
  const chunks: Buffer[] = []
  for await (const chunk of createReadStream(path, { end: maxFileBytes }) as AsyncIterable<Buffer>) chunks.push(chunk)
  const bytes = Buffer.concat(chunks)
  if (bytes.length <= maxFileBytes) return bytes
  throw redactedError('ERR_OPTION', `${path} must be at most ${maxFileBytes} bytes`)
}

/**
 * Decodes UTF-16, or returns undefined for any other encoding. The content must start with a byte order mark or an
 * ASCII character.
 */
export function decodeUTF16(bytes: Uint8Array): string | undefined {
  const [first, second] = bytes
  if (bytes.length < 2) return undefined
  const isLittle = (first === 0xff && second === 0xfe) || (first !== 0 && second === 0)
  const isBig = (first === 0xfe && second === 0xff) || (first === 0 && second !== 0)
  return isLittle || isBig ? new TextDecoder(isLittle ? 'utf-16le' : 'utf-16be').decode(bytes) : undefined
}
