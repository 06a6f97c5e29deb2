/** The map entries for the compression benchmarks. */
import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { seededRandom, shuffle } from '../../lib/common/pure/random.js'
import { maxChunkBytes } from '../../lib/net/tcp/frame.js'
import { toJsonLine, type Entry } from './entries.js'
import { benchDir } from './directories.js'
import { keyName } from './payload.js'

/**
 * Minimum size of the list that `repeatToSize` repeats. With a shorter list, a package manifest could appear twice in
 * one chunk, and would compress unrealistically well.
 */
const minListBytes = 4 * maxChunkBytes
const randomValueBytes = 1_000

const readJson = <T>(file: string): T => JSON.parse(readFileSync(file, 'utf8')) as T
const sizeOf = (entry: Entry): number => Buffer.byteLength(toJsonLine(entry))

/**
 * The distinct package.json files of the installed packages, by name and version, shuffled with a fixed random seed.
 */
export function installedManifests(): Entry[] {
  const root = join(benchDir, '..')
  const { packages } = readJson<{ packages: object }>(join(root, 'package-lock.json'))
  const manifests = Object.keys(packages)
    .filter((path) => path.startsWith('node_modules/'))
    .map((path) => join(root, path, 'package.json'))
    .filter((file) => existsSync(file))
    .map((file) => readJson<{ name: string; version: string }>(file))
  // Shuffle the manifests, because in alphabetical order, related packages would share a chunk and compress better.
  return shuffle(seededRandom(1), [...new Map(manifests.map((each) => [`${each.name}@${each.version}`, each]))])
}

/** Repeats the whole list under new keys until the entries total `bytes` as JSON lines. */
export function repeatToSize(list: readonly Entry[], bytes: number): Entry[] {
  const listBytes = list.reduce((sum, entry) => sum + sizeOf(entry), 0)
  if (listBytes < minListBytes) throw new Error(`the list must have at least ${minListBytes} bytes, got ${listBytes}`)
  const entries: Entry[] = []
  for (let total = 0; total < bytes;) {
    const [key, value] = list[entries.length % list.length] as Entry
    // Start each key with the repetition number, so that copies of the same entry stay far apart even when sorted by
    // key.
    const entry: Entry = [`${Math.floor(entries.length / list.length)}/${key}`, value]
    entries.push(entry)
    total += sizeOf(entry)
  }
  return entries
}

/** Returns entries with incompressible values that total `bytes`. */
export function randomEntries(bytes: number): Entry[] {
  return Array.from({ length: bytes / randomValueBytes }, (_, n) => [keyName(n), randomBytes(randomValueBytes)])
}
