import { createHash } from 'node:crypto'
import { createWriteStream } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { Transform, type TransformCallback } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { tmpdir } from 'node:os'
import { createGzip } from 'node:zlib'
import { markKeyFree } from './key-removal.js'
import { keySearch } from './secrets.js'
import { stage } from './stage.js'

/** A packed app. */
export interface PackedApp {
  /** Path of the archive. */
  readonly archive: string
  /** Path of the packed copy, which is what other peers will run. */
  readonly folder: string
  /** Hash of the archive, in hex. */
  readonly sha256: string
  /** Size of the archive. */
  readonly bytes: number
  /** Size of the uncompressed tar. */
  readonly unpackedBytes: number
  /** Number of files in the archive. */
  readonly files: number
  /** Paths that were left out: possible secrets, and `node_modules/.bin`. */
  readonly leftOut: readonly string[]
  /** Removes the archive and the copy. */
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Packs an app's folder with `node_modules`. Links are replaced by their targets, and secrets are left out (`.env`,
 * `.npmrc`, `.git` and similar). The same contents make the same archive, byte for byte. No code of the app runs.
 * Files that contain `privateKey`, the signing key in PEM, are left out too. If `signal` aborts, the unfinished
 * files are removed.
 *
 * @throws TelepathineError `ERR_VALUE` for files that cannot be packed, `ERR_TOO_LARGE`
 */
export async function packApp(
  folder: string,
  { signal, privateKey }: { readonly signal?: AbortSignal; readonly privateKey?: string } = {},
): Promise<PackedApp> {
  const place = await mkdtemp(join(tmpdir(), 'telepathine-app-'))
  const remove = (): Promise<void> => rm(place, { recursive: true, force: true })
  try {
    const copy = join(place, 'app')
    const archive = join(place, 'app.tgz')
    const hasKey = privateKey === undefined ? undefined : keySearch(privateKey)
    const { files, emptyFolders, leftOut } = await stage(folder, copy, signal, hasKey)
    const unpacked = new Counter()
    const packed = new Counter()
    // times and owners would make equal apps differ
    const settings = { portable: true, noMtime: true, strict: true, noDirRecurse: true, preservePaths: true }
    const { Pack } = await import('tar')
    const tar = new Pack({ cwd: copy, ...settings })
    for (const path of [...ordered(files), ...emptyFolders]) tar.add(path)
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
    throw error
  }
}

/**
 * Puts a file with a plain name first, because peers recognise a tar by its first character. There is always one: the
 * worker has the name of the app.
 */
function ordered(files: readonly string[]): readonly string[] {
  const first = files.find((path) => /^[\w@.-][ -~]{0,98}$/.test(path))
  return first === undefined ? files : [first, ...files.filter((path) => path !== first)]
}

/** Counts and hashes the bytes that pass through. */
class Counter extends Transform {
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
