import { chmodSync, lstatSync } from 'node:fs'
import { join } from 'node:path'
import { warnOnce } from '../common/warnings.js'
import { excludedBits } from './mode-restriction.js'

const defaultDirMode = 0o755

/** A directory's mode when it was first seen, or when it was last set by this peer. */
interface KnownMode {
  readonly mode: number
  /**
   * Where the mode came from: `found` if it was already there, `made` if this peer set it, or `changed` if the user has
   * since changed it.
   */
  readonly by: 'found' | 'made' | 'changed'
}

/** Returns the permission bits of the root and of each directory down to a file. Returns an empty array on Windows. */
export function ancestorModes(root: string, name: string): number[] {
  return process.platform === 'win32' ? [] : ancestorPaths(root, name).map(readDirMode)
}

/**
 * Syncs directory permissions, so that a receiver's directories aren't readable by more users than the sender's. If the
 * user created the root, or a directory's mode can't be changed, the files must be restricted instead. All calls
 * are synchronous, so that concurrent writes can't undo each other's restrictions.
 */
export class DirectoryModes {
  readonly #root: string
  /** The last known mode of each directory, keyed by path. Bounded by the number of directories. */
  readonly #knownModes = new Map<string, KnownMode>()

  constructor(root: string) {
    this.#root = root
  }

  /** Records that this peer created a directory. Its mode comes from the umask, so it isn't sent to other peers. */
  markCreated(path: string): void {
    this.#knownModes.set(path, { mode: readDirMode(path), by: 'made' })
  }

  /** The root's current mode. */
  get rootMode(): number {
    return process.platform === 'win32' ? defaultDirMode : readDirMode(this.#root)
  }

  /** Whether this peer, rather than the user, gave the root its current mode. */
  get isRootModeOurs(): boolean {
    const known = this.#knownModes.get(this.#root)
    return known?.by === 'made' && known.mode === this.rootMode
  }

  /**
   * Returns the directory modes to publish with a file. `before` holds the modes published with its previous version.
   * Each peer has its own root, so the root's mode is taken from there.
   */
  getModesToShare(name: string, before: readonly number[] | undefined): number[] {
    if (process.platform === 'win32') return [...(before ?? [])]
    return ancestorPaths(this.#root, name).map((path, depth) => {
      const mode = readDirMode(path)
      const first = this.#knownModes.get(path) ?? { mode, by: 'found' }
      const { by } = first.mode === mode ? first : ({ by: 'changed' } as const)
      this.#knownModes.set(path, { mode, by })
      if (before === undefined || (by === 'changed' && depth > 0)) return mode
      return (before[depth] ?? defaultDirMode) & (by === 'made' || depth === 0 ? defaultDirMode : mode)
    })
  }

  /**
   * Restricts the permissions of a file's ancestor directories to the sender's modes, `wanted`. `before` holds the
   * sender's modes for the previous version of the file. A permission is granted only if the sender has added it since
   * then.
   *
   * @returns the permission bits to clear from the file, because those users can reach it here but not on the sender
   */
  apply(name: string, wanted: readonly number[], before: readonly number[] = []): number {
    if (process.platform === 'win32') return 0
    const paths = ancestorPaths(this.#root, name)
    for (const [depth, path] of paths.entries()) {
      const stats = lstatSync(path)
      // Stop treating the mode as a local change. Otherwise, two peers that can't apply each other's mode would keep
      // republishing their own forever.
      if (this.#knownModes.get(path)?.by === 'changed')
        this.#knownModes.set(path, { mode: readDirMode(path), by: 'found' })
      const allowed = (wanted[depth] ?? defaultDirMode) | 0o700
      // Remove write permission from the group or from other users if they can't enter the sender's directory.
      const writers = (allowed & 0o011) << 1
      const lifted = allowed & ~(before[depth] ?? defaultDirMode) & 0o055
      const mode = (stats.mode & (0o7000 | allowed | writers)) | lifted
      if (!stats.isDirectory() || mode === (stats.mode & 0o7777)) continue
      // Don't change the mode of a root directory that the user created, because the user chose it to suit the programs
      // that read the directory.
      if (depth > 0 || this.#knownModes.get(path)?.by === 'made') this.#setMode(path, mode)
      else if (lifted === 0) warnTooPermissive(path, mode)
    }
    return excludedBits(wanted.slice(0, paths.length)) & ~excludedBits(paths.map(readDirMode))
  }

  #setMode(path: string, mode: number): void {
    try {
      chmodSync(path, mode)
      this.markCreated(path)
    } catch {
      // The directory belongs to another user.
      warnTooPermissive(path, mode)
    }
  }
}

function warnTooPermissive(path: string, mode: number): void {
  const cause = `${path} is more widely readable than the sender's directory, so private files get a stricter mode`
  const otherwise = "if other users need the files, open the sender's directory"
  const remedy = `run chmod ${mode.toString(8)} on it or, ${otherwise}`
  warnOnce(`open folder ${path}`, `${cause}: ${remedy}`, 'ERR_DENIED')
}

function ancestorPaths(root: string, name: string): string[] {
  const parts = name.split('/')
  return parts.map((_, depth) => join(root, ...parts.slice(0, depth)))
}

function readDirMode(path: string): number {
  return ((lstatSync(path, { throwIfNoEntry: false })?.mode ?? defaultDirMode) & defaultDirMode) | 0o700
}
