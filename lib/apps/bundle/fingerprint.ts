import { createHash, randomUUID } from 'node:crypto'
import { readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { archiveLimits } from './manifest.js'

/** Names that change while the app stays the same. */
const ignored = /^\.(git|telepathine)$|\.log$/

/** A text that changes with any file below a folder, also behind links. With too many files it always differs. */
export async function fingerprint(folder: string): Promise<string> {
  const hash = createHash('sha256')
  const seen = new Set<string>()
  const folders = [folder]
  let count = 0
  for (const next of folders) {
    const names = (await readdir(next).catch(() => [])).filter((name) => !ignored.test(name)).sort()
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
      else if (!seen.has(id)) folders.push(path)
      seen.add(id)
    }
  }
  return hash.digest('hex')
}
