/**
 * Syncs a directory's files to other peers, one-way or two-way.
 *
 * @packageDocumentation
 */
export { FileInput } from './input.js'
export { FileOutput } from './output.js'
export { FileSync } from './sync.js'
export type { FileInputOptions, FileOutputOptions, FileSyncOptions, TrashOptions } from './options.js'
export type { Ancestry, DeletedFile, Lineage, FileRecord, SharedFile } from './record.js'
export type { FileEvents, FileShare } from './share.js'
