import { mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** The folder bench/. Built children run in bench/dist/bench, so this file can be in either place. */
export const benchDir = join(import.meta.dirname.replace(/[/\\]dist[/\\]bench[/\\]lib$/, '/lib'), '..')

/** Folder of the built child scripts. */
export const childrenDir = join(benchDir, 'dist', 'bench', 'children')

/** Makes a temporary folder, which is removed when this process ends. */
export function createTempDir(): string {
  const dir = mkdtempSync(join(tmpdir(), 'bench-'))
  process.on('exit', () => rmSync(dir, { recursive: true, force: true, maxRetries: 10 }))
  return dir
}

/** The total size of the files in a folder and its subfolders. Files that are removed meanwhile aren't counted. */
export function directoryBytes(dir: string): number {
  return readdirSync(dir, { recursive: true, encoding: 'utf8' })
    .map((name) => statSync(join(dir, name), { throwIfNoEntry: false }))
    .reduce((sum, stats) => sum + (stats?.isFile() ? stats.size : 0), 0)
}
