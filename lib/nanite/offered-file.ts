import { createHash } from 'node:crypto'
import type { Stats } from 'node:fs'
import { open, type FileHandle } from 'node:fs/promises'
import { invalidArgument } from '../common/arguments.js'
import { TelepathineError } from '../common/errors.js'

/** The size of each read, in bytes. */
const chunkBytes = 64 * 1024

/**
 * A file that subscribers can download. Each receiver reads it from disk at a different time, so a checksum prevents a
 * rewritten file from arriving half old and half new. Appending to the file, or replacing it by renaming, is safe.
 */
export class OfferedFile {
  readonly bytes: number
  readonly mode: number
  readonly #handle: FileHandle
  readonly #checksum: string

  /** @param checkSize throws if the file is too large */
  static async open(path: string, checkSize: (bytes: number) => void): Promise<OfferedFile> {
    const handle = await open(path)
    try {
      const stats = await handle.stat()
      if (!stats.isFile()) throw invalidArgument('path', path, 'a regular file')
      checkSize(stats.size)
      const hash = createHash('sha256')
      for await (const chunk of readChunks(handle, stats.size)) hash.update(chunk)
      return new OfferedFile(handle, stats, hash.digest('hex'))
    } catch (error) {
      await handle.close()
      throw error
    }
  }

  private constructor(handle: FileHandle, { size, mode }: Stats, checksum: string) {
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
