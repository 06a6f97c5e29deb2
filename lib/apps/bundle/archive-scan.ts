/** Finds the signing key in a packed archive. The code is synchronous because `deployApp` is. */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { gunzipSync } from 'node:zlib'
import { createKeyScanner, isGzip, tryGunzip } from './secrets.js'

/** Each file in a tar archive starts at a multiple of this many bytes. */
const tarBlockSize = 512
/** Identifies the archive and private key that were last passed to `markKeyFree`. */
let lastCleanArchiveId: string | undefined

/** Records that an archive was packed with the key excluded, so that it doesn't need to be scanned. */
export function markKeyFree(sha256: string, privateKey: string): void {
  lastCleanArchiveId = archiveId(sha256, privateKey)
}

/** Whether any file in an archive contains the signing key. */
export function archiveContainsKey(archive: string, sha256: string, privateKey: string): boolean {
  if (lastCleanArchiveId === archiveId(sha256, privateKey) || !existsSync(archive)) return false
  const packed = readFileSync(archive)
  const tar = isGzip(packed) ? gunzipSync(packed) : packed
  const hasKey = createKeyScanner(privateKey)
  for (let at = 0; at < tar.length; at += tarBlockSize) {
    if (isGzip(tar, at) && hasKey(tryGunzip(tar.subarray(at)))) return true
  }
  return hasKey(tar)
}

function archiveId(sha256: string, privateKey: string): string {
  return createHash('sha256').update(sha256).update(privateKey).digest('hex')
}
