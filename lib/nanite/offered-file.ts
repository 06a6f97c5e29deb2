import { createHash } from 'node:crypto'
import { open, realpath, type FileHandle } from 'node:fs/promises'
import { dirname, join, relative, sep } from 'node:path'
import { invalidArgument } from '../common/arguments.js'
import { TelepathineError } from '../common/errors.js'
import { ancestorModes } from '../files/directory-modes.js'
import { excludedBits } from '../files/mode-restriction.js'

/** The size of each read, in bytes. */
const chunkBytes = 64 * 1024

/**
 * A file that subscribers can download. Each receiver reads it from disk at a different time, so a checksum prevents a
 * rewritten file from arriving half old and half new. Appending to the file, or replacing it by renaming, is safe.
 */
export class OfferedFile {
  readonly bytes: number
  /** The file's mode, without the permissions of users who can't enter its directories. */
  readonly mode: number
  readonly #handle: FileHandle
  readonly #checksum: string

  /**
   * @param root the agent's `file_root`
   * @param checkSize throws if the file is too large
   */
  static async open(path: string, root: string | undefined, checkSize: (bytes: number) => void): Promise<OfferedFile> {
    const handle = await open(path)
    try {
      const stats = await handle.stat()
      if (!stats.isFile()) throw invalidArgument('path', path, 'a regular file')
      checkSize(stats.size)
      const hash = createHash('sha256')
      for await (const chunk of readChunks(handle, stats.size)) hash.update(chunk)
      const mode = stats.mode & ~excludedBits(await protectingModes(path, root))
      return new OfferedFile(handle, stats.size, mode, hash.digest('hex'))
    } catch (error) {
      await handle.close()
      throw error
    }
  }

  private constructor(handle: FileHandle, size: number, mode: number, checksum: string) {
    this.#handle = handle
    this.bytes = size
    this.mode = mode
    this.#checksum = checksum
  }

  /**
   * Yields the file's contents.
   *
   * @throws TelepathineError `ERR_BUSY` after the last chunk, if the contents have changed
   */
  async *chunks(): AsyncGenerator<Buffer> {
    const hash = createHash('sha256')
    for await (const chunk of readChunks(this.#handle, this.bytes)) {
      hash.update(chunk)
      yield chunk
    }
    if (hash.digest('hex') !== this.#checksum) throw fileChangedError()
  }

  close(): Promise<void> {
    return this.#handle.close()
  }
}

/** Resolves to the modes of the directories from `root` down to a file, or of its own directory if it is elsewhere. */
async function protectingModes(path: string, root: string | undefined): Promise<number[]> {
  // A file that has been replaced or removed since it was opened can still be sent.
  const file = await realpath(path).catch(() => path)
  const realRoot = root && (await realpath(root).catch(() => undefined))
  const top = realRoot && file.startsWith(join(realRoot, sep)) ? realRoot : dirname(file)
  return ancestorModes(top, relative(top, file).split(sep).join('/'))
}

async function* readChunks(handle: FileHandle, bytes: number): AsyncGenerator<Buffer> {
  for (let at = 0; at < bytes;) {
    const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, bytes - at))
    const { bytesRead } = await handle.read(chunk, 0, chunk.length, at)
    if (bytesRead === 0) throw fileChangedError()
    at += bytesRead
    yield chunk.subarray(0, bytesRead)
  }
}

function fileChangedError(): TelepathineError {
  return new TelepathineError('ERR_BUSY', 'the file changed while it was being sent')
}
