import { createReadStream } from 'node:fs'
import { mkdir, open, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { createGunzip } from 'node:zlib'
import type { Parser, ReadEntry } from 'tar'
import { pathError } from '../../files/name.js'
import { deniedError, type Manifest } from './manifest.js'

/**
 * Unpacks an archive, whose hash has already been verified, into a new directory. The archive may contain only regular
 * files and directories, their paths must stay inside `dir`, and the file count and size must match the manifest.
 * Otherwise, the whole archive is rejected and the directory is deleted.
 *
 * This module writes the files itself rather than using the tar package, because tar extractors often allow links to
 * escape the target directory.
 *
 * @throws TelepathineError `ERR_DENIED` with the reason
 */
export async function unpack(archive: string, dir: string, manifest: Manifest): Promise<void> {
  const tar = await import('tar')
  await mkdir(dir, { recursive: false, mode: 0o700 })
  const extractor = new TarExtractor(dir, manifest, new tar.Parser({ strict: true }))
  try {
    await pipeline(createReadStream(archive), createGunzip(), extractor)
    await extractor.finished()
  } catch (error) {
    await extractor.abort(error as Error)
    await rm(dir, { recursive: true, force: true })
    throw isSystemError(error) ? error : deniedError(`the archive was rejected: ${(error as Error).message}`)
  }
}

/** Writes the files in a tar stream to disk, checking each limit before writing. */
class TarExtractor extends Writable {
  readonly #dir: string
  readonly #manifest: Manifest
  readonly #parser: Parser
  #pendingWrites: Promise<void> = Promise.resolve()
  /** The most recently started file, which is the only one that can still be waiting for data. */
  #currentEntry: ReadEntry | undefined
  #failure: Error | undefined
  #bytes = 0
  #fileCount = 0

  constructor(dir: string, manifest: Manifest, parser: Parser) {
    super()
    this.#dir = dir
    this.#manifest = manifest
    this.#parser = parser
    this.#parser.on('entry', (entry: ReadEntry) => this.#handleEntry(entry))
    this.#parser.on('error', (error: Error) => (this.#failure ??= error))
  }

  /** Resolves once all files are written. */
  async finished(): Promise<void> {
    await this.#pendingWrites
    if (this.#failure) throw this.#failure
    const { files, unpackedBytes } = this.#manifest
    if (this.#fileCount !== files) throw new Error(`it must contain ${files} files, got ${this.#fileCount}`)
    if (this.#bytes !== unpackedBytes) throw new Error(`it must have ${unpackedBytes} bytes, got ${this.#bytes}`)
  }

  /**
   * Stops extracting, and resolves once every file is closed. Node.js 26 terminates the process if an open file handle
   * is garbage collected.
   */
  async abort(reason: Error): Promise<void> {
    this.#failure ??= reason
    this.#currentEntry?.end()
    await this.#pendingWrites
  }

  override _write(chunk: Buffer, _: BufferEncoding, done: (error?: Error) => void): void {
    // Reject data that is still compressed. The tar parser would decompress it, which would bypass the size limit here.
    const isCompressed = this.#bytes === 0 && !/^[\w@.-]/.test(chunk.toString('latin1', 0, 1))
    this.#bytes += chunk.length
    if (isCompressed) return done(new Error('it must be a plain tar'))
    if (this.#bytes > this.#manifest.unpackedBytes) return done(new Error('it is larger than the manifest says'))
    const hasRoom = this.#parser.write(chunk)
    if (this.#failure) return done(this.#failure)
    if (hasRoom) return done()
    this.#parser.once('drain', () => done(this.#failure))
  }

  override _final(done: (error?: Error) => void): void {
    this.#parser.on('end', () => done(this.#failure))
    this.#parser.end()
  }

  #handleEntry(entry: ReadEntry): void {
    const issue = this.#failure ? undefined : this.#validateEntry(entry)
    const name = JSON.stringify(entry.path.slice(0, 200))
    if (issue !== undefined) this.#failure = new Error(`${name} ${issue}`)
    if (this.#failure || entry.type === 'Directory') entry.resume()
    else this.#currentEntry = entry
    if (this.#failure) return
    this.#pendingWrites = this.#pendingWrites
      .then(() => this.#writeEntry(entry))
      .catch((error: NodeJS.ErrnoException) => {
        const isTaken = error.code === 'EEXIST'
        this.#failure ??= isTaken ? new Error(`${name} exists twice on this file system`) : error
        entry.resume()
      })
  }

  #validateEntry(entry: ReadEntry): string | undefined {
    if (entry.type !== 'File' && entry.type !== 'Directory') return `must be a file or a directory, got a ${entry.type}`
    const issue = pathError(entry.type === 'Directory' ? entry.path.replace(/\/$/, '') : entry.path)
    if (issue !== undefined || entry.type === 'Directory') return issue
    if (++this.#fileCount > this.#manifest.files)
      return `exceeds the ${this.#manifest.files} files declared in the manifest`
    return undefined
  }

  async #writeEntry(entry: ReadEntry): Promise<void> {
    const path = join(this.#dir, entry.path)
    if (entry.type === 'Directory') return void (await mkdir(path, { recursive: true, mode: 0o755 }))
    await mkdir(dirname(path), { recursive: true, mode: 0o755 })
    const isExecutable = ((entry.mode ?? 0) & 0o111) !== 0
    const file = await open(path, 'wx', isExecutable ? 0o755 : 0o644)
    try {
      for await (const chunk of entry as AsyncIterable<Buffer>) await file.writeFile(chunk)
    } finally {
      await file.close()
    }
  }
}

/** Whether an error came from the file system, such as a full disk, rather than from a problem with the archive. */
function isSystemError(error: unknown): boolean {
  const { code = '' } = error as NodeJS.ErrnoException
  return ['ENOSPC', 'EDQUOT', 'EACCES', 'EPERM', 'EROFS', 'EMFILE', 'ENFILE', 'EIO', 'ENOENT'].includes(code)
}
