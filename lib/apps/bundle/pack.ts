import { createHash } from 'node:crypto'
import { createWriteStream } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { Transform, type TransformCallback } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { tmpdir } from 'node:os'
import { createGzip } from 'node:zlib'
import { markKeyFree } from './archive-scan.js'
import { checkPrivateKey } from './manifest.js'
import { createKeyScanner } from './secrets.js'
import { stageApp } from './stage.js'
import { checkSignal, OptionReader } from '../../common/options.js'
import { redactError } from '../../common/secrets.js'

/** An app archive created by {@link packApp}. */
export interface PackedApp {
  /** The path to the archive. */
  readonly archive: string
  /** The path to a copy of the packed files. This is the code that other peers will run. */
  readonly folder: string
  /** The archive's SHA-256 hash, in hex. */
  readonly sha256: string
  /** The size of the archive, in bytes. */
  readonly bytes: number
  /** The size of the uncompressed tar file, in bytes. */
  readonly unpackedBytes: number
  /** The number of files in the archive. */
  readonly files: number
  /** The paths excluded from the archive, such as files that might contain secrets, and `node_modules/.bin`. */
  readonly leftOut: readonly string[]
  /** Deletes the archive and the copy in `folder`. */
  [Symbol.asyncDispose](): Promise<void>
}

const packOptions = new OptionReader<{ signal: AbortSignal; privateKey: string }>({
  signal: checkSignal,
  privateKey: checkPrivateKey,
})

/**
 * Packs an app's directory into an archive, including `node_modules`, without running any of the app's code. Symlinks
 * are replaced by their targets. Identical contents always produce a byte-identical archive.
 *
 * Secrets such as `.env`, `.npmrc` and `.git` are excluded. Pass the PEM-encoded signing key as `privateKey` to also
 * exclude files that contain it. If `signal` aborts, any partial output is deleted.
 *
 * @throws Rejects with a `TelepathineError`: `ERR_VALUE` if a file can't be packed, `ERR_TOO_LARGE` or `ERR_OPTION`.
 */
export async function packApp(
  folder: string,
  options: { readonly signal?: AbortSignal; readonly privateKey?: string } = {},
): Promise<PackedApp> {
  const { signal, privateKey } = packOptions.read(options)
  const tempDir = await mkdtemp(join(tmpdir(), 'telepathine-app-'))
  const remove = (): Promise<void> => rm(tempDir, { recursive: true, force: true })
  try {
    const copy = join(tempDir, 'app')
    const archive = join(tempDir, 'app.tgz')
    const hasKey = privateKey === undefined ? undefined : createKeyScanner(privateKey)
    const { files, emptyDirs, leftOut } = await stageApp(folder, copy, signal, hasKey)
    const unpacked = new HashingStream()
    const packed = new HashingStream()
    // Omit timestamps and owners, so that identical apps produce identical archives.
    const settings = { portable: true, noMtime: true, strict: true, noDirRecurse: true, preservePaths: true }
    const { Pack } = await import('tar')
    const tar = new Pack({ cwd: copy, ...settings })
    for (const path of [...moveAsciiNameToFront(files), ...emptyDirs]) tar.add(path)
    tar.end()
    await pipeline(tar, unpacked, createGzip({ level: 6 }), packed, createWriteStream(archive), {
      ...(signal && { signal }),
    })
    const { sha256 } = packed
    if (privateKey !== undefined) markKeyFree(sha256, privateKey)
    return {
      archive,
      folder: copy,
      sha256,
      bytes: packed.bytes,
      unpackedBytes: unpacked.bytes,
      files: files.length,
      leftOut,
      [Symbol.asyncDispose]: remove,
    }
  } catch (error) {
    await remove()
    throw error === signal?.reason ? error : redactError(error)
  }
}

/**
 * Moves a file with a short ASCII name to the front of the list. A tar file starts with the name of its first entry,
 * and peers check the first character of that name to recognize the format. There is always a suitable file, because
 * the app's entry point is named after the app.
 */
function moveAsciiNameToFront(files: readonly string[]): readonly string[] {
  const first = files.find((path) => /^[\w@.-][ -~]{0,98}$/.test(path))
  return first === undefined ? files : [first, ...files.filter((path) => path !== first)]
}

/** Counts and hashes the bytes that pass through. */
class HashingStream extends Transform {
  bytes = 0
  readonly #hash = createHash('sha256')

  get sha256(): string {
    return this.#hash.digest('hex')
  }

  override _transform(chunk: Buffer, _: BufferEncoding, done: TransformCallback): void {
    this.bytes += chunk.length
    this.#hash.update(chunk)
    done(undefined, chunk)
  }
}
