import { createHash, randomUUID } from 'node:crypto'
import { readdir, realpath, stat } from 'node:fs/promises'
import { dirname, join, sep } from 'node:path'
import { archiveLimits } from './manifest.js'

/** Names that change while the app stays the same. */
const ignoredNames = /^\.(git|telepathine)$|\.log$/

/**
 * Whether one of the files outside a folder may have changed since a time, unix ms. Only packages can be checked: any
 * other file may have been reached through a link that has moved since.
 */
export async function hasChangedSince(files: readonly string[], dir: string, time: number): Promise<boolean> {
  const outside = [...new Set(files)].filter((file) => !file.startsWith(dir + sep))
  if (outside.some((file) => !file.split(sep).includes('node_modules'))) return true
  const found = await Promise.all(outside.map((file) => stat(file).catch(() => undefined)))
  // the clock has whole milliseconds, so a fraction would put an earlier change after that time
  return found.some((entry) => entry === undefined || Math.floor(entry.ctimeMs) > time)
}

/**
 * A text that changes with any file below a folder, also behind links, and with the place of each package above it.
 * With too many files it always differs.
 */
export async function fingerprint(dir: string): Promise<string> {
  const hash = createHash('sha256')
  for (const packagePath of await ancestorPackagePaths(dir)) hash.update(`${packagePath}\0`)
  const seen = new Set<string>()
  const dirs = [dir]
  let count = 0
  for (const next of dirs) {
    const names = (await readdir(next).catch(() => [])).filter((name) => !ignoredNames.test(name)).sort()
    count += names.length
    if (count > archiveLimits.files) return randomUUID()
    const paths = names.map((name) => join(next, name))
    const found = await Promise.all(paths.map((path) => stat(path, { bigint: true }).catch(() => undefined)))
    for (const [index, path] of paths.entries()) {
      const entry = found[index]
      if (!entry) continue
      const id = `${entry.dev}:${entry.ino}`
      // rsync keeps the time of modification, but cannot keep the time of the last change
      if (!entry.isDirectory()) hash.update(`${path}\0${id}:${entry.size}:${entry.ctimeNs}\0`)
      else if (!seen.has(id)) dirs.push(path)
      seen.add(id)
    }
  }
  return hash.digest('hex')
}

/** The real paths of the packages above a folder. An update by pnpm moves a link, and leaves the old files alone. */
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
