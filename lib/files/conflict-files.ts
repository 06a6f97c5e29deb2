/** Stores file contents that may be the only copy, in a directory next to the journal. They are never evicted. */
import { mkdirSync } from 'node:fs'
import { lstat, readdir, readFile, rm, unlink, utimes, writeFile } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { RealDirectory } from '../common/disk/real-directory.js'
import { shortHash } from './listing.js'
import { journalPrefix } from './name.js'
import { hashContents } from './record.js'
import { ignoreMissing, readStableFile, removeIfEmpty } from './shared-directory.js'

/** Saves the contents of the file `name`, and resolves to the copy's path. Rejects with a file system error. */
export async function saveConflictFile(journalPath: string, name: string, data: Uint8Array): Promise<string> {
  const file = `${shortHash(hashContents(data) + name)}-${basename(name).slice(-50).toWellFormed()}`
  const path = join(`${journalPath}.conflicts`, file)
  // The asynchronous version reports a full disk as ENOENT.
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
  // Don't rewrite the copy if an identical one exists. On a full disk, the write could fail and destroy the copy from
  // an earlier conflict.
  if ((await readFile(path).catch(() => undefined))?.equals(data) === true) return path
  try {
    await writeFile(path, data, { mode: 0o600, flush: true })
  } catch (error) {
    await rm(path, { force: true })
    throw error
  }
  return path
}

/** Returns where releases up to 1.9.0 saved conflict files and deleted files if the state directory wasn't writable. */
export function strayCopiesPath(syncedDir: string): string {
  return join(syncedDir, `${journalPrefix}conflicts`)
}

/**
 * Moves the files in {@link strayCopiesPath} next to the journal, so that a web server can't expose them. A file is
 * removed only once its copy is on disk.
 *
 * @returns the directory that the files were moved to, or undefined if there were none
 * @throws Rejects with the first file system error, after moving all the files that it can.
 */
export async function moveStrayCopies(syncedDir: string, journalPath: string): Promise<string | undefined> {
  const from = strayCopiesPath(syncedDir)
  if (!(await lstat(from).catch(ignoreMissing))?.isDirectory()) return undefined
  let movedTo: string | undefined
  const errors: unknown[] = []
  for (const name of await readdir(from)) {
    try {
      const file = await readStableFile(join(from, name), name, Infinity)
      if (!file) continue
      const copy = await saveConflictFile(journalPath, name, file.data)
      movedTo = dirname(copy)
      await utimes(copy, file.time / 1_000, file.time / 1_000)
      for (const dir of [movedTo, dirname(movedTo)]) await new RealDirectory(dir).sync()
      await unlink(join(from, name))
    } catch (error) {
      errors.push(error)
    }
  }
  if (errors.length > 0) throw errors[0]
  await removeIfEmpty(from)
  return movedTo
}
