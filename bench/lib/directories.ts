import { mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/**
 * The bench/ directory. Bundled children run from bench/dist/bench, so this module can be loaded from either location.
 */
export const benchDir = join(import.meta.dirname.replace(/[/\\]dist[/\\]bench[/\\]lib$/, '/lib'), '..')

/** The directory of the bundled child scripts. */
export const childrenDir = join(benchDir, 'dist', 'bench', 'children')

/** Creates a temporary directory that is removed when this process exits. */
export function createTempDir(): string {
  const dir = mkdtempSync(join(tmpdir(), 'bench-'))
  process.on('exit', () => rmSync(dir, { recursive: true, force: true, maxRetries: 10 }))
  return dir
}

/**
 * Returns the total size of the files in a directory, recursively. Files that are deleted during the scan are skipped.
 */
export function directoryBytes(dir: string): number {
  return readdirSync(dir, { recursive: true, encoding: 'utf8' })
    .map((name) => statSync(join(dir, name), { throwIfNoEntry: false }))
    .reduce((sum, stats) => sum + (stats?.isFile() ? stats.size : 0), 0)
}
