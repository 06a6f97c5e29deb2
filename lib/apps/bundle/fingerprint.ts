import { createHash, randomUUID } from 'node:crypto'
import { readdir, realpath, stat } from 'node:fs/promises'
import { dirname, join, sep } from 'node:path'
import { archiveLimits } from './manifest.js'

/** Matches files and directories that can change without affecting the app. */
const ignoredNamePattern = /^\.(git|telepathine)$|\.log$/

/**
 * Whether any of `files` outside `dir` might have changed since `time` (Unix ms). Only files under `node_modules` can
 * be checked. Any other file is assumed to have changed, because it might have been loaded through a symlink that now
 * points elsewhere.
 */
export async function hasChangedSince(files: readonly string[], dir: string, time: number): Promise<boolean> {
  const outside = [...new Set(files)].filter((file) => !file.startsWith(dir + sep))
  if (outside.some((file) => !file.split(sep).includes('node_modules'))) return true
  const found = await Promise.all(outside.map((file) => stat(file).catch(() => undefined)))
  // Round the ctime down, because `time` is in whole milliseconds. Otherwise, a change made earlier in the same
  // millisecond would appear to come after `time`.
  return found.some((entry) => entry === undefined || Math.floor(entry.ctimeMs) > time)
}

/**
 * Returns a hash that changes when a file under `dir` changes (following symlinks), or when a package in an ancestor's
 * `node_modules` moves. Names that match `ignoredNamePattern` are skipped. If there are too many files, returns a
 * random value.
 */
export async function fingerprint(dir: string): Promise<string> {
  const hash = createHash('sha256')
  for (const packagePath of await ancestorPackagePaths(dir)) hash.update(`${packagePath}\0`)
  const seen = new Set<string>()
  const dirs = [dir]
  let count = 0
  for (const next of dirs) {
    const names = (await readdir(next).catch(() => [])).filter((name) => !ignoredNamePattern.test(name)).sort()
    count += names.length
    if (count > archiveLimits.files) return randomUUID()
    const paths = names.map((name) => join(next, name))
    const found = await Promise.all(paths.map((path) => stat(path, { bigint: true }).catch(() => undefined)))
    for (const [index, path] of paths.entries()) {
      const entry = found[index]
      if (!entry) continue
      const id = `${entry.dev}:${entry.ino}`
      // Use ctime, because rsync preserves mtime but can't preserve ctime.
      if (!entry.isDirectory()) hash.update(`${path}\0${id}:${entry.size}:${entry.ctimeNs}\0`)
      else if (!seen.has(id)) dirs.push(path)
      seen.add(id)
    }
  }
  return hash.digest('hex')
}

/**
 * Returns the real paths of the packages in the `node_modules` of each ancestor of `dir`. The fingerprint includes
 * these paths, because pnpm updates a package by changing a symlink, without touching the old files.
 */
async function ancestorPackagePaths(dir: string): Promise<string[]> {
  const parent = dirname(dir)
  if (parent === dir) return []
  const listPackages = async (path: string): Promise<string[]> => {
    const names = (await readdir(path).catch(() => [])).filter((name) => !name.startsWith('.')).sort()
    const resolveEntry = (name: string) =>
      name.startsWith('@') ? listPackages(join(path, name)) : realpath(join(path, name)).catch(() => '')
    return (await Promise.all(names.map(resolveEntry))).flat()
  }
  return [...(await listPackages(join(parent, 'node_modules'))), ...(await ancestorPackagePaths(parent))]
}
