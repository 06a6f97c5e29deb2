/** Removes the signing key from a finished archive. `deployApp` is synchronous, so this is too. */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { gunzipSync, gzipSync } from 'node:zlib'
import type { Manifest } from './manifest.js'
import { createKeyScanner } from './secrets.js'

type ArchiveStats = Pick<Manifest, 'sha256' | 'bytes' | 'unpackedBytes' | 'files'>

/** An archive without the key. */
export interface KeyRemovalResult {
  readonly stats: ArchiveStats
  /** Paths of the files that were removed now. */
  readonly paths: readonly string[]
}

/** Size of a tar's header, and the unit of its contents. */
const tarBlockSize = 512
/** Identifies the latest archive that was packed without a key, together with that key. */
let lastKeyFreeHash: string | undefined

/** Spares an archive the search, because it was packed without the key. */
export function markKeyFree(sha256: string, privateKey: string): void {
  lastKeyFreeHash = sha256Hex(sha256 + privateKey)
}

/** Rewrites an archive without the files that contain the key. Undefined if the given figures stay right. */
export function removeKey(
  { archive, sha256 }: { readonly archive: string; readonly sha256: string },
  privateKey: string,
): KeyRemovalResult | undefined {
  if (lastKeyFreeHash === sha256Hex(sha256 + privateKey) || !existsSync(archive)) return undefined
  const before = readFileSync(archive)
  // peers refuse anything but gzip
  if (before[0] !== 0x1f || before[1] !== 0x8b) return undefined
  const tar = gunzipSync(before)
  const hasKey = createKeyScanner(privateKey)
  const entries = [...readTarEntries(tar)]
  const paths = entries.filter(({ data }) => hasKey(data)).map(({ path }) => path)
  // an earlier call may have rewritten the archive, while the caller has a copy of the old figures
  if (paths.length === 0 && !rewrittenHashes.has(sha256)) return undefined
  const kept = entries.filter(({ path }) => !paths.includes(path))
  const after = Buffer.concat([...kept.map(({ raw }) => raw), Buffer.alloc(2 * tarBlockSize)])
  const packed = gzipSync(after, { level: 6 })
  writeFileSync(archive, packed)
  rewrittenHashes.add(sha256)
  const files = kept.filter(({ isFile }) => isFile).length
  return { stats: { sha256: sha256Hex(packed), bytes: packed.length, unpackedBytes: after.length, files }, paths }
}

/** The hashes that archives had before their keys were removed. */
const rewrittenHashes = new Set<string>()

/** The entries of a tar. `whole` includes the headers, also the extended one of a long path. */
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
