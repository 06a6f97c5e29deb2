import { mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** The folder bench/. Built children run in bench/dist/bench, so this file can be in either place. */
export const benchFolder = join(import.meta.dirname.replace(/[/\\]dist[/\\]bench[/\\]lib$/, '/lib'), '..')

/** Folder of the built child scripts. */
export const childrenFolder = join(benchFolder, 'dist', 'bench', 'children')

/** Makes a temporary folder, which is removed when this process ends. */
export function scratchFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'bench-'))
  process.on('exit', () => rmSync(folder, { recursive: true, force: true, maxRetries: 10 }))
  return folder
}

/** The total size of the files in a folder and its subfolders. Files that are removed meanwhile aren't counted. */
export function folderBytes(folder: string): number {
  return readdirSync(folder, { recursive: true, encoding: 'utf8' })
    .map((name) => statSync(join(folder, name), { throwIfNoEntry: false }))
    .reduce((sum, stats) => sum + (stats?.isFile() ? stats.size : 0), 0)
}
