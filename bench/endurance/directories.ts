/** The `persistShared` directories of the soak test, and the limit on their size. */
import { join } from 'node:path'
import { thresholds } from '../../lib/common/pure/thresholds.js'
import { directoryBytes } from '../lib/directories.js'
import { processSettings, type Directory } from './settings.js'

const processDirectories = processSettings.map(({ directory }) => directory)

export const directories = [...new Set(processDirectories)].filter((name) => name !== undefined)

export const directorySizes = (parent: string): Record<string, number> =>
  Object.fromEntries(directories.map((name) => [`${name} directory`, directoryBytes(join(parent, name))]))

/**
 * Returns a directory's size limit: three times the data size per process, as docs/persistence.md tells users to allow.
 * The limit includes some slack, because small files aren't compacted.
 */
export function maxDirectoryBytes(name: Directory, compactedBytes: number): number {
  const processes = processDirectories.filter((each) => each === name).length
  return processes * (3 * compactedBytes + thresholds.persistSlackBytes)
}
