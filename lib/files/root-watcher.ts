import { type FSWatcher, unlinkSync, watch, writeFileSync } from 'node:fs'
import { basename } from 'node:path'
import { deferred, raceTimeout } from '../common/async/wait.js'
import { systemClock } from '../common/time/clock.js'
import { tempPathIn } from './temp-files.js'

/** How long to wait for the file system event that the temporary probe file triggers. */
const probeTimeoutMs = 1_000

/**
 * Detects whether a directory has been replaced. It holds an inotify watcher, which stays attached to the original
 * directory even if a new one reuses its path and inode. An open file descriptor would prevent that reuse, but would
 * also block `umount`.
 */
export class RootWatcher {
  /** Set when there is an event for the directory itself. A deletion and a `chmod` produce the same event. */
  hadEvent = false
  readonly #path: string
  readonly #watcher: FSWatcher | undefined

  constructor(path: string) {
    this.#path = path
    try {
      this.#watcher = watch(path, (_, name) => (this.hadEvent ||= name === basename(path)))
      this.#watcher.on('error', () => (this.hadEvent = true))
    } catch {
      // Ignore the error, because `WatchedTree` reports the same one for its own watcher.
    }
  }

  /**
   * Resolves to whether `earlier` watches the same directory as this instance. To find out, this creates a temporary
   * probe file and checks whether both watchers see it. Resolves to undefined if either watcher couldn't be created.
   *
   * Resolves to false if the probe fails, for example in a full or read-only directory. Mistaking a directory for a new
   * one only restores its deleted files, whereas the opposite mistake deletes files on all other peers.
   */
  async isSameAs(earlier: RootWatcher): Promise<boolean | undefined> {
    if (!this.#watcher || !earlier.#watcher) return undefined
    const probe = tempPathIn(this.#path)
    const seen = deferred<true>()
    let isSame = false
    const onOwn = (_: string, name: unknown): void => void (name === basename(probe) && seen.resolve(true))
    this.#watcher.on('change', onOwn)
    earlier.#watcher.on('change', (_, name) => (isSame ||= name === basename(probe)))
    try {
      // Remove the probe immediately, because `tar` and `cp` fail if a file disappears after they have listed it.
      writeFileSync(probe, '', { flag: 'wx' })
      unlinkSync(probe)
      if (!(await raceTimeout(systemClock, probeTimeoutMs, seen.promise))) return false
      // Give the earlier watcher time to receive the event, because the order in which two watchers receive it isn't
      // specified.
      await new Promise(setImmediate)
      return isSame
    } catch {
      return false
    } finally {
      this.#watcher.off('change', onOwn)
    }
  }

  close(): void {
    this.#watcher?.close()
  }
}
