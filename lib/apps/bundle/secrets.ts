/** Detects files that must not be included in a deploy. */
import { createPrivateKey } from 'node:crypto'
import { constants, gunzipSync } from 'node:zlib'

/**
 * Matches the names of files and directories that are never deployed: secrets, version control data and local state.
 */
export const excludedNamePattern = new RegExp(
  String.raw`^(\.(git|hg|svn|npmrc|yarnrc|yarnrc\.yml|netrc|env|env\..*|ssh|aws|DS_Store|telepathine)` +
    String.raw`|id_(rsa|dsa|ecdsa|ed25519)(\..*)?)$`,
)

/** Returns whether a file's contents include the signing key. */
export type KeyScanner = (data: Buffer) => boolean

/**
 * The key scanner samples one 4-byte word every `scanStrideBytes` bytes. The shortest search pattern is 16 bytes long,
 * so any match contains a sampled word.
 */
const scanStrideBytes = 12
/**
 * The contents of a gzipped file are scanned only if they decompress to at most `maxInflatedBytes`, and through at most
 * `maxGzipDepth` levels of compression.
 */
const maxInflatedBytes = 256 << 20
const maxGzipDepth = 2

/**
 * Creates a function that searches data for a private key. It looks for the key's 32 secret bytes, which appear in
 * every key format (DER, PEM, JWK and OpenSSH). The bytes are found if they are raw, encoded as hex or base64, encoded
 * a second time, or inside gzip data. If `privateKey` isn't a valid key, the function never finds a match.
 */
export function createKeyScanner(privateKey: string): KeyScanner {
  const words = new Map<number, [needle: Buffer, offset: number][]>()
  for (const needle of searchPatternsFor(privateKey)) {
    for (let offset = 0; offset < scanStrideBytes; offset++) {
      const word = needle.readInt32LE(offset) >> 2
      words.set(word, [...(words.get(word) ?? []), [needle, offset]])
    }
  }
  const search = (data: Buffer, layer: number): boolean => {
    for (let at = 0; at + 4 <= data.length; at += scanStrideBytes) {
      for (const [needle, offset] of words.get(data.readInt32LE(at) >> 2) ?? noMatches) {
        if (at >= offset && needle.equals(data.subarray(at - offset, at - offset + needle.length))) return true
      }
    }
    return layer < maxGzipDepth && isGzip(data) && search(tryGunzip(data), layer + 1)
  }
  return (data) => search(data, 0)
}

const noMatches: readonly [Buffer, number][] = []

/**
 * Returns the byte patterns to search for: the two halves of each encoding of the key. Halves are used because a line
 * break can split an encoded key, but leaves one half intact.
 */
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
  // Matches the first line of key bytes that `openssl pkey -text` prints.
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

/**
 * Returns the base64 and base64url strings that can represent `bytes` within larger data. Base64 encodes three bytes at
 * a time, so there is one variant for each of the three possible alignments.
 */
function base64Variants(bytes: Buffer): string[] {
  return [0, 1, 2].flatMap((start) => {
    const groups = bytes.subarray(start, bytes.length - ((bytes.length - start) % 3))
    return [groups.toString('base64'), groups.toString('base64url')]
  })
}

/** Whether gzip data starts at the given offset. */
export function isGzip(data: Buffer, at = 0): boolean {
  return data[at] === 0x1f && data[at + 1] === 0x8b
}

/** Decompresses gzip data. Returns an empty buffer if the data is corrupt or too large. */
export function tryGunzip(data: Buffer): Buffer {
  try {
    return gunzipSync(data, { maxOutputLength: maxInflatedBytes, finishFlush: constants.Z_SYNC_FLUSH })
  } catch {
    return Buffer.alloc(0)
  }
}
