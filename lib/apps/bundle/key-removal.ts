/** Removes the signing key from a packed archive. The code is synchronous because `deployApp` is. */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { gunzipSync, gzipSync } from 'node:zlib'
import type { Manifest } from './manifest.js'
import { createKeyScanner } from './secrets.js'

type ArchiveStats = Pick<Manifest, 'sha256' | 'bytes' | 'unpackedBytes' | 'files'>

/** Describes an archive after the key has been removed. */
export interface KeyRemovalResult {
  readonly stats: ArchiveStats
  /** The paths of the files that this call removed. */
  readonly paths: readonly string[]
}

/** The size of a tar header, in bytes. File contents are padded to a multiple of it. */
const tarBlockSize = 512
/** Identifies the archive and private key that were last passed to `markKeyFree`. It is a hash of the two combined. */
let lastCleanArchiveId: string | undefined

/** Records that an archive was packed with the key excluded, so that `removeKey` doesn't need to scan it. */
export function markKeyFree(sha256: string, privateKey: string): void {
  lastCleanArchiveId = sha256Hex(sha256 + privateKey)
}

/**
 * Removes the files that contain the signing key from an archive, rewriting it in place. Returns the archive's new hash
 * and sizes, or undefined if there is nothing to remove and the caller's hash and sizes are still correct.
 */
export function removeKey(
  { archive, sha256 }: { readonly archive: string; readonly sha256: string },
  privateKey: string,
): KeyRemovalResult | undefined {
  if (lastCleanArchiveId === sha256Hex(sha256 + privateKey) || !existsSync(archive)) return undefined
  const before = readFileSync(archive)
  // Peers reject anything that isn't gzip, so other formats don't need to be scanned.
  if (before[0] !== 0x1f || before[1] !== 0x8b) return undefined
  const tar = gunzipSync(before)
  const hasKey = createKeyScanner(privateKey)
  const entries = [...readTarEntries(tar)]
  const paths = entries.filter(({ data }) => hasKey(data)).map(({ path }) => path)
  // An earlier call may have rewritten the archive, leaving the caller with an outdated hash and sizes.
  if (paths.length === 0 && !rewrittenHashes.has(sha256)) return undefined
  const kept = entries.filter(({ path }) => !paths.includes(path))
  const after = Buffer.concat([...kept.map(({ raw }) => raw), Buffer.alloc(2 * tarBlockSize)])
  const packed = gzipSync(after, { level: 6 })
  writeFileSync(archive, packed)
  rewrittenHashes.add(sha256)
  const files = kept.filter(({ isFile }) => isFile).length
  return { stats: { sha256: sha256Hex(packed), bytes: packed.length, unpackedBytes: after.length, files }, paths }
}

/** The original hashes of the archives that have been rewritten. */
const rewrittenHashes = new Set<string>()

/**
 * Yields the entries of a tar file. `raw` includes an entry's headers, including the extended header for a long path.
 */
function* readTarEntries(tar: Buffer): Generator<{ path: string; isFile: boolean; data: Buffer; raw: Buffer }> {
  let [start, at] = [0, 0]
  let longPath: string | undefined
  const field = (offset: number, size: number): string =>
    tar.toString('utf8', at + offset, at + offset + size).split('\0')[0] ?? ''
  while (at + tarBlockSize <= tar.length && field(124, 12) !== '') {
    const [size, type] = [Number.parseInt(field(124, 12), 8) || 0, field(156, 1)]
    const path = longPath ?? [field(345, 155), field(0, 100)].filter(Boolean).join('/')
    const data = tar.subarray(at + tarBlockSize, at + tarBlockSize + size)
    at += tarBlockSize + Math.ceil(size / tarBlockSize) * tarBlockSize
    longPath = type === 'x' ? /^\d+ path=(.*)$/m.exec(data.toString())?.[1] : undefined
    if (type === 'x') continue
    yield { path, isFile: type === '0' || type === '', data, raw: tar.subarray(start, at) }
    start = at
  }
}

function sha256Hex(data: string | Buffer): string {
  return createHash('sha256').update(data).digest('hex')
}
