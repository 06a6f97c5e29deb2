/**
 * A flat directory of append-only files, on the real disk or on the simulator's. Other processes may use it
 * concurrently. Failures have the system's error codes, such as `ENOENT` for a missing file.
 *
 * @internal
 */
export interface Directory {
  readonly path: string
  /** Returns a unique ID of 16 hexadecimal digits for a file name. It is unique across processes. */
  uniqueId(): string
  /** Creates the directory if it is missing, and checks that it is writable. */
  prepare(): Promise<void>
  list(): Promise<string[]>
  sizeOf(name: string): Promise<number>
  /**
   * Returns a file's size synchronously, for use during process exit. Returns undefined if the file can't be examined.
   */
  sizeOfSync(name: string): number | undefined
  open(name: string): Promise<ReadableFile>
  /** Creates an empty file that only its owner can read. Fails if the name exists. */
  create(name: string): Promise<AppendableFile>
  /** Synchronously creates, writes and syncs a file and its directory entry, for use during process exit. */
  writeSync(name: string, chunks: Iterable<Uint8Array>): void
  rename(from: string, to: string): Promise<void>
  remove(name: string): Promise<void>
  /** Makes earlier creations, renames and removals survive a power failure. */
  sync(): Promise<void>
}

/**
 * An open file. It stays readable after it has been renamed or removed.
 *
 * @internal
 */
export interface ReadableFile {
  /** The size when the file was opened. */
  readonly size: number
  /** Reads `length` bytes at `offset`. Returns fewer only at the end of the file. */
  read(offset: number, length: number): Promise<Uint8Array>
  close(): Promise<void>
}

/**
 * A new file. It stays writable after it has been renamed or removed.
 *
 * @internal
 */
export interface AppendableFile {
  /** Appends bytes to the file. If it fails, some of them may have been written. */
  append(bytes: Uint8Array): Promise<void>
  /** Flushes everything written so far to disk, so that it survives a power failure. */
  sync(): Promise<void>
  close(): Promise<void>
}
