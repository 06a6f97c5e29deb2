import { chmodSync, lstatSync } from 'node:fs'
import { join } from 'node:path'
import { warnOnce } from '../common/warnings.js'

const defaultDirMode = 0o755

/** A folder as it was first seen, or last set here. */
interface KnownMode {
  readonly mode: number
  /** `made`: it has its mode from this object. `changed`: the user has changed the mode since it was first seen. */
  readonly by: 'found' | 'made' | 'changed'
}

/** The permission bits of a root and of each folder down to a file. None on Windows. */
export function ancestorModes(root: string, name: string): number[] {
  return process.platform === 'win32' ? [] : ancestorPaths(root, name).map(readDirMode)
}

/**
 * Keeps the folders around copies no more readable than those around their originals. The calls are synchronous, so
 * that overlapping writes cannot undo each other's restrictions.
 */
export class DirectoryModes {
  readonly #root: string
  /** By path. Bounded by the number of folders. */
  readonly #known = new Map<string, KnownMode>()

  constructor(root: string) {
    this.#root = root
  }

  /** Notes a folder that was created here. Its mode comes from the umask, so it does not travel. */
  markCreated(path: string): void {
    this.#known.set(path, { mode: readDirMode(path), by: 'made' })
  }

  /** The modes to share with a file whose last version had the modes `before`. */
  getModesToShare(name: string, before: readonly number[] | undefined): number[] {
    if (process.platform === 'win32') return [...(before ?? [])]
    return ancestorPaths(this.#root, name).map((path, depth) => {
      const mode = readDirMode(path)
      const first = this.#known.get(path) ?? { mode, by: 'found' }
      const { by } = first.mode === mode ? first : ({ by: 'changed' } as const)
      this.#known.set(path, { mode, by })
      if (before === undefined || by === 'changed') return mode
      // each peer has a root of its own, so only a change of it travels
      return (before[depth] ?? defaultDirMode) & (by === 'made' || depth === 0 ? defaultDirMode : mode)
    })
  }

  /** Restricts the folders above a file. Lifts only restrictions that the sharer has lifted since `before`. */
  apply(name: string, wanted: readonly number[], before: readonly number[] = []): void {
    if (process.platform === 'win32') return
    for (const [depth, path] of ancestorPaths(this.#root, name).entries()) {
      const stats = lstatSync(path)
      // two peers that cannot apply each other's change would otherwise repeat their own for ever
      if (this.#known.get(path)?.by === 'changed') this.#known.set(path, { mode: readDirMode(path), by: 'found' })
      const allowed = (wanted[depth] ?? defaultDirMode) | 0o700
      // a class of users that may not enter the original may not write to the copy either
      const writers = (allowed & 0o011) << 1
      const lifted = allowed & ~(before[depth] ?? defaultDirMode) & 0o055
      const mode = (stats.mode & (0o7000 | allowed | writers)) | lifted
      if (!stats.isDirectory() || mode === (stats.mode & 0o7777)) continue
      // the user has made the root for the programs that read it
      if (depth > 0 || this.#known.get(path)?.by === 'made') this.#set(path, mode)
      else if (lifted === 0) warnTooPermissive(path, mode)
    }
  }

  #set(path: string, mode: number): void {
    try {
      chmodSync(path, mode)
      this.markCreated(path)
    } catch {
      // the folder belongs to another user
      warnTooPermissive(path, mode)
    }
  }
}

function warnTooPermissive(path: string, mode: number): void {
  const cause = `${path} is more widely readable than the shared directory: run chmod ${mode.toString(8)} on it`
  warnOnce(`open folder ${path}`, cause, 'ERR_DENIED')
}

function ancestorPaths(root: string, name: string): string[] {
  const parts = name.split('/')
  return parts.map((_, depth) => join(root, ...parts.slice(0, depth)))
}

function readDirMode(path: string): number {
  return ((lstatSync(path, { throwIfNoEntry: false })?.mode ?? defaultDirMode) & defaultDirMode) | 0o700
}
