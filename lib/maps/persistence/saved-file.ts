import { describeValue } from '../../common/arguments.js'
import type { ReadableFile } from '../../common/disk/directory.js'
import { checkFormat } from '../../common/disk/stored.js'
import { TelepathineError } from '../../common/errors.js'
import { thresholds } from '../../common/pure/thresholds.js'
import { Reader } from '../../gossip/wire/bytes.js'
import { type Frame, FrameScanner, type FrameMetadata } from './frames.js'
import { decodeUptime, type Uptime } from './uptime/uptime.js'

/**
 * A data file that is being loaded. It is read twice, one chunk at a time, so that memory use doesn't grow with the
 * number of processes that share the directory.
 */
export class SavedFile {
  readonly name: string
  readonly size: number
  /**
   * The file's condition. `torn` means that it has a complete snapshot, and is missing only the end of its last frame.
   */
  condition: 'intact' | 'torn' | 'damaged' = 'intact'
  hasSnapshot = false
  /** The metadata of the last intact frame. */
  lastMetadata: FrameMetadata | undefined
  readonly #handle: ReadableFile
  readonly #chunks: { readonly offset: number; readonly length: number; readonly frames: Frame[] }[] = []

  constructor(name: string, handle: ReadableFile) {
    this.name = name
    this.size = handle.size
    this.#handle = handle
  }

  /**
   * Reads the file to find its intact frames and determine its `condition`.
   *
   * @throws TelepathineError `ERR_OPTION` for a newer format or another cluster's data
   */
  async scan(path: string, cluster: string): Promise<void> {
    const scanner = new FrameScanner(this.size)
    while (!scanner.isDone) {
      const { offset, neededBytes } = scanner
      const length = Math.min(this.size - offset, neededBytes + thresholds.persistChunkBytes)
      const frames = scanner.scan(await this.#read(offset, length))
      for (const { metadata } of frames) {
        checkFormat('shared data', path, metadata)
        checkCluster(path, metadata.cluster, cluster)
        this.hasSnapshot ||= metadata.complete === true
        this.lastMetadata = metadata
      }
      if (frames.length > 0) this.#chunks.push({ offset, length: scanner.offset - offset, frames })
    }
    if (!scanner.isIntact) this.condition = scanner.isTorn && this.hasSnapshot ? 'torn' : 'damaged'
  }

  /** The cluster's uptime when the file was last written. If the file has no record of it, only the time is known. */
  get uptime(): Uptime {
    return decodeUptime(this.lastMetadata?.uptime) ?? { time: this.lastMetadata?.wall ?? 0, days: [] }
  }

  /** Never rejects. */
  async close(): Promise<void> {
    await this.#handle.close().catch(() => undefined)
  }

  /** Visits the intact frames from last to first. The event loop runs between chunks. */
  async readBackwards(visit: (metadata: FrameMetadata, entries: Reader) => void): Promise<void> {
    for (const { offset, length, frames } of this.#chunks.toReversed()) {
      const chunk = await this.#read(offset, length)
      for (const { metadata, start, end } of frames.toReversed()) {
        visit(metadata, new Reader(chunk, start - offset, end - offset))
      }
    }
  }

  async #read(offset: number, length: number): Promise<Uint8Array> {
    const chunk = await this.#handle.read(offset, length)
    if (chunk.length < length) throw new Error(`${this.name} was truncated while it was being read`)
    return chunk
  }
}

function checkCluster(path: string, found: string, expected: string): void {
  if (found === expected) return
  const cause = `shared data ${path} belongs to the cluster ${describeValue(found)}, not ${describeValue(expected)}`
  const remedy = 'correct the cluster option, or give each cluster its own persistShared directory'
  throw new TelepathineError('ERR_OPTION', `${cause}; ${remedy}`)
}
