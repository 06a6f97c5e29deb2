/**
 * The file format of `persistShared`, which is specified in ALGORITHM.md. A file is a sequence of frames, each of which
 * can be read independently:
 *
 * ```text
 * length (4 bytes)  length check (4)  checksum (4)  metadata as JSON  entries
 * ```
 *
 * The entries have the same encoding as in anti-entropy for shared tables. Files in future formats must also start with
 * such a frame, so that this release can recognize and reject them.
 */
import { formatErrorMessage, currentFormat } from '../../common/disk/stored.js'
import { mix32, updateChecksum, initialChecksum } from '../../common/pure/hash.js'
import { Malformed, Reader, Writer } from '../../gossip/wire/bytes.js'

export const headerBytes = 12
/** Maximum size of a frame's body, which leaves room for the highest allowed `maxValueBytes`. */
const maxBodyBytes = 2 ** 30 + 2 ** 20
const maxMetadataBytes = 64 << 10

/** The JSON metadata of a frame. The field names are part of the file format. */
export interface FrameMetadata {
  readonly cluster: string
  /** A unique ID for the run (one peer's lifetime, from startup to shutdown) that wrote the frame. */
  readonly run: string
  /** The file's sequence number among the files that this run wrote. */
  readonly file: number
  /**
   * The peer's monotonic clock when the frame was written, in milliseconds. The entries' remaining TTLs are relative to
   * it.
   */
  readonly now: number
  /** The Unix time when the frame was written, in milliseconds. */
  readonly wall: number
  /** The days on which the cluster has run; see `uptime/uptime.ts`. Optional, and not validated by the scanner. */
  readonly uptime?: unknown
  /** Whether the entries carry proofs of their writers' signatures. */
  readonly signed?: true | undefined
  /** Marks the last frame of a snapshot. */
  readonly complete?: true | undefined
}

/** An intact frame. `start` and `end` are the offsets of its entries in the file. */
export interface Frame {
  readonly metadata: FrameMetadata
  readonly start: number
  readonly end: number
}

/**
 * Encodes a frame into `writer`. The frame must be stored at `offset` in its file, because its header includes a hash
 * of its length and that offset.
 */
export function writeFrame(writer: Writer, offset: number, metadata: FrameMetadata, entries: Uint8Array): void {
  const json = new Writer()
  json.text(JSON.stringify({ ...currentFormat('shared data'), ...metadata }))
  const prefix = json.take()
  const length = prefix.length + entries.length
  writer.u32(length)
  writer.u32(hashLengthAndOffset(length, offset))
  writer.u32(updateChecksum(updateChecksum(initialChecksum, prefix), entries))
  writer.raw(prefix)
  writer.raw(entries)
}

/**
 * Hashes a frame's length together with its file offset. When the scanner searches for the next frame after damaged
 * data, the offset keeps it from accepting a frame that is embedded in a stored value.
 */
function hashLengthAndOffset(length: number, offset: number): number {
  return mix32(length ^ ~offset)
}

/** Whether the first `headerBytes` bytes of a file are a frame's header, which identifies a `persistShared` file. */
export function isFirstHeader(bytes: Uint8Array): boolean {
  const reader = new Reader(bytes)
  return reader.left >= headerBytes && hashLengthAndOffset(reader.u32(), 0) === reader.u32()
}

/** Finds the intact frames of a file, one chunk at a time. It takes linear time and never throws. */
export class FrameScanner {
  /** The file offset at which the next chunk passed to `scan` must start. */
  offset = 0
  /** The minimum size of the next chunk passed to `scan`, in bytes. */
  neededBytes = headerBytes
  readonly #fileBytes: number
  #intactBytes = 0

  constructor(fileBytes: number) {
    this.#fileBytes = fileBytes
  }

  get isDone(): boolean {
    return this.offset + this.neededBytes > this.#fileBytes
  }

  get isIntact(): boolean {
    return this.#intactBytes === this.#fileBytes
  }

  /** Whether the only damage is that the file ends in the middle of a frame, as it does after an interrupted append. */
  get isTorn(): boolean {
    return !this.isIntact && this.#intactBytes === this.offset
  }

  /**
   * Returns the intact frames in the next chunk of the file. They might have been written in another format version, so
   * call `checkFormat` before using their metadata.
   */
  scan(chunk: Uint8Array): Frame[] {
    const frames: Frame[] = []
    const base = this.offset
    const reader = new Reader(chunk)
    this.neededBytes = headerBytes
    for (; reader.left >= headerBytes; reader.at = this.offset - base) {
      const length = reader.u32()
      if (reader.u32() !== hashLengthAndOffset(length, this.offset) || length > maxBodyBytes) {
        this.offset++
        continue
      }
      const checksum = reader.u32()
      if (length > reader.left) {
        this.neededBytes += length
        break
      }
      this.offset += headerBytes + length
      const body = new Reader(chunk, reader.at, reader.at + length)
      const metadata =
        checksum === updateChecksum(initialChecksum, chunk, body.at, body.end) ? readMetadata(body) : undefined
      if (metadata === undefined) continue
      this.#intactBytes += headerBytes + length
      frames.push({ metadata, start: base + body.at, end: this.offset })
    }
    return frames
  }
}

function readMetadata(body: Reader): FrameMetadata | undefined {
  try {
    const metadata = Object(JSON.parse(body.uncachedText(maxMetadataBytes))) as FrameMetadata
    const { cluster, run, file, now, wall } = metadata
    const isValid =
      typeof cluster === 'string' && typeof run === 'string' && [file, now, wall].every(Number.isSafeInteger)
    return isValid || formatErrorMessage('shared data', metadata) !== undefined ? metadata : undefined
  } catch (error) {
    if (error instanceof Malformed || error instanceof SyntaxError) return undefined
    throw error
  }
}
