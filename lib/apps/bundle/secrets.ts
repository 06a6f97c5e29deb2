/** What a deploy must not ship. */
import { createPrivateKey } from 'node:crypto'
import { constants, gunzipSync } from 'node:zlib'

/** Names of files and folders that are never deployed: secrets, repositories, leftovers. */
export const excludedNamePattern = new RegExp(
  String.raw`^(\.(git|hg|svn|npmrc|yarnrc|yarnrc\.yml|netrc|env|env\..*|ssh|aws|DS_Store|telepathine)` +
    String.raw`|id_(rsa|dsa|ecdsa|ed25519)(\..*)?)$`,
)

/** Whether the contents of a file have the signing key. */
export type KeyScanner = (data: Buffer) => boolean

/** The shortest needle has 16 bytes, so one of the words at this distance lies within it. */
const stride = 12
/** A file in gzip is searched up to this size, and through this number of layers. */
const maxInflatedBytes = 256 << 20
const maxGzipDepth = 2

/**
 * Searches for the 32 secret bytes of a key, which each of its formats has: DER, PEM, JWK, OpenSSH. They are found raw,
 * in hex or base64, after one further encoding of that text, and in gzip. Finds nothing for a text that is no key.
 */
export function createKeyScanner(privateKey: string): KeyScanner {
  const words = new Map<number, [needle: Buffer, offset: number][]>()
  for (const needle of searchPatternsFor(privateKey)) {
    for (let offset = 0; offset < stride; offset++) {
      const word = needle.readInt32LE(offset) >> 2
      words.set(word, [...(words.get(word) ?? []), [needle, offset]])
    }
  }
  const search = (data: Buffer, layer: number): boolean => {
    for (let at = 0; at + 4 <= data.length; at += stride) {
      for (const [needle, offset] of words.get(data.readInt32LE(at) >> 2) ?? noMatches) {
        if (at >= offset && needle.equals(data.subarray(at - offset, at - offset + needle.length))) return true
      }
    }
    return layer < maxGzipDepth && data[0] === 0x1f && data[1] === 0x8b && search(tryGunzip(data), layer + 1)
  }
  return (data) => search(data, 0)
}

const noMatches: readonly [Buffer, number][] = []

/** A line break can cut an encoded key, but leaves one of its halves whole. */
function searchPatternsFor(privateKey: string): Buffer[] {
  const secret = extractSecret(privateKey)
  if (secret.length === 0) return []
  const texts = [secret.toString('hex'), secret.toString('hex').toUpperCase(), ...base64Variants(secret)]
  const nested = texts.flatMap((text) => [
    text,
    encodeURIComponent(text),
    text.replaceAll('/', String.raw`\/`),
    text.split('').join('\0'),
    ...base64Variants(Buffer.from(text)),
  ])
  // the first line of `openssl pkey -text`
  const listed = secret.toString('hex', 0, 15).replaceAll(/..(?!$)/g, '$&:')
  const forms = [secret, ...[...new Set([...nested, listed])].map((text) => Buffer.from(text))]
  return forms.flatMap((form) => [form.subarray(0, form.length >> 1), form.subarray(form.length >> 1)])
}

function extractSecret(privateKey: string): Buffer {
  try {
    const key = createPrivateKey(privateKey)
    return Buffer.from((key.asymmetricKeyType === 'ed25519' && key.export({ format: 'jwk' }).d) || '', 'base64url')
  } catch {
    return Buffer.alloc(0)
  }
}

/** Base64 encodes three bytes at a time, so bytes within other data have one of three spellings. */
function base64Variants(bytes: Buffer): string[] {
  return [0, 1, 2].flatMap((start) => {
    const groups = bytes.subarray(start, bytes.length - ((bytes.length - start) % 3))
    return [groups.toString('base64'), groups.toString('base64url')]
  })
}

/** Empty for data that is damaged or too large. */
function tryGunzip(data: Buffer): Buffer {
  try {
    return gunzipSync(data, { maxOutputLength: maxInflatedBytes, finishFlush: constants.Z_SYNC_FLUSH })
  } catch {
    return Buffer.alloc(0)
  }
}
