import { isUtf8 } from 'node:buffer'
import { lstat, readdir, realpath } from 'node:fs/promises'
import { basename, dirname, join, relative, sep } from 'node:path'
import { watch, type FSWatcher } from 'chokidar'
import { delayMsMax } from '../common/clock.js'
import { TelepathineError } from '../gossip/errors.js'
import type { FileOnDisk } from './folder.js'
import { partialPrefix } from './name.js'

/**
 * Chokidar drops a change within 50 ms of the one before, and a deletion within 100 ms, even if it is the last one.
 * Each reported file is therefore checked again after that time.
 */
const recheckMs = 120
/** Editors replace a file by removing it first. A file that returns within this time does not count as deleted. */
const replaceMs = 100

/** Receives the reports of a {@link Watch}. */
export interface WatchHandlers {
  /** A file was created, changed or deleted, and has not changed for `settleMs`. */
  settled(name: string): void
  /** The system returned an error. */
  failed(error: Error): void
}

/**
 * Watches a file, or all files of a folder and its subfolders. Names are relative paths with `/` separators.
 *
 * A file is reported once its size and time have not changed for `settleMs`, so unfinished files are not reported.
 * Links are not followed. Changes that the operating system does not report are missed, for example one of the same
 * length within a clock tick.
 */
export class Watch {
  readonly #watcher: FSWatcher
  readonly #base: string
  readonly #settleMs: number
  readonly #handlers: WatchHandlers
  /** Timers of files that may still change. Like the other collections, bounded by the number of files. */
  readonly #unsettled = new Map<string, NodeJS.Timeout>()
  /** Timers of files that will be checked again. */
  readonly #rechecks = new Map<string, NodeJS.Timeout>()
  /** State of each file in its last report. */
  readonly #settled = new Map<string, FileState>()
  /** Reported files whose names are not UTF-8. */
  readonly #unnamed = new Set<string>()
  #scanned = false
  #closed = false
  #onQuiet: () => void = () => undefined

  private constructor(root: string, base: string, settleMs: number, handlers: WatchHandlers) {
    this.#base = base
    this.#settleMs = settleMs
    this.#handlers = handlers
    this.#watcher = watch(root, {
      followSymlinks: false,
      ignored: path => basename(path).startsWith(partialPrefix),
      // the defaults silently skip backup files of some editors, and files that the owner may not read
      atomic: false,
      ignorePermissionErrors: true,
    })
    this.#watcher.on('add', path => this.#changed(path))
    this.#watcher.on('change', path => this.#changed(path))
    this.#watcher.on('unlink', path => this.#gone(path))
    this.#watcher.on('addDir', path => void this.#inspect(path))
    this.#watcher.on('raw', (_, name, event) => {
      void this.#handleRaw(name, (event as { watchedPath: string }).watchedPath)
    })
    this.#watcher.on('error', error => handlers.failed(error instanceof Error ? error : new Error(String(error))))
  }

  /** Starts to watch. Resolves when all existing files have been reported; rejects with `ENOENT` for a missing path. */
  static async open(path: string, settleMs: number, handlers: WatchHandlers): Promise<Watch> {
    const root = await realpath(path)
    const base = (await lstat(root)).isDirectory() ? root : dirname(root)
    const self = new Watch(root, base, settleMs, handlers)
    await new Promise<void>(resolve => {
      self.#onQuiet = resolve
      self.#watcher.once('ready', () => {
        self.#scanned = true
        self.#checkQuiet()
      })
    })
    return self
  }

  /**
   * Whether a file that was read (undefined: missing) is in the state that was last reported. If not, it is being
   * changed, and will be reported again.
   */
  confirms(name: string, file: FileOnDisk | undefined): boolean {
    const settled = this.#settled.get(name)
    if (settled?.size === file?.data.length && settled?.time === file?.time) return true
    this.#changed(join(this.#base, name))
    return false
  }

  /** Stops to watch. No handler is called after this. */
  async close(): Promise<void> {
    this.#closed = true
    for (const timers of [this.#unsettled, this.#rechecks]) {
      for (const timer of timers.values()) clearTimeout(timer)
      timers.clear()
    }
    this.#checkQuiet()
    await this.#watcher.close()
  }

  #changed(path: string): void {
    if (this.#closed || this.#unsettled.has(path)) return
    this.#check(path, 0, null)
  }

  /**
   * Checks a file repeatedly until two checks in a row find the same state. During the first scan, the age of a file is
   * enough. Later it is not: a file that is being truncated can be empty and still have its old time.
   */
  #check(path: string, afterMs: number, before: FileState | undefined | null): void {
    const timer = setTimeout(async () => {
      const state = await stateOf(path)
      if (this.#unsettled.get(path) !== timer) return
      const isOld = !this.#scanned && state !== undefined && Date.now() - state.time >= this.#settleMs
      if (!isOld && !isSame(state, before)) return this.#check(path, this.#settleMs, state)
      this.#unsettled.delete(path)
      this.#report(path, state)
    }, Math.min(afterMs, delayMsMax))
    this.#unsettled.set(path, timer)
  }

  #gone(path: string): void {
    if (this.#closed) return
    clearTimeout(this.#unsettled.get(path))
    this.#check(path, replaceMs, undefined)
  }

  /** Reports errors that chokidar ignores: unreadable folders, and names that are not UTF-8. */
  async #inspect(folder: string): Promise<void> {
    try {
      for (const name of await readdir(folder, { encoding: 'buffer' })) {
        const id = `${folder}/${name.toString('latin1')}`
        if (isUtf8(name) || this.#unnamed.has(id)) continue
        this.#unnamed.add(id)
        const path = this.#nameOf(join(folder, name.toString()))
        this.#fail(new TelepathineError('ERR_KEY', `${JSON.stringify(path)} is not shared: the name is not UTF-8`))
      }
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException
      if (code !== 'ENOENT' && code !== 'ENOTDIR') this.#fail(error as Error)
    }
  }

  /** Handles system events that chokidar ignores: names that are not UTF-8, and changes of the mode. */
  async #handleRaw(name: string | null, watched: string): Promise<void> {
    if (name?.includes('\uFFFD')) return this.#inspect(watched)
    const before = this.#settled.get(this.#nameOf(watched))
    if (before && (await stateOf(watched))?.mode !== before.mode) this.#changed(watched)
  }

  #fail(error: Error): void {
    if (!this.#closed) this.#handlers.failed(error)
  }

  #nameOf(path: string): string {
    return relative(this.#base, path).split(sep).join('/')
  }

  #report(path: string, state: FileState | undefined): void {
    const name = this.#nameOf(path)
    if (state) this.#settled.set(name, state)
    else this.#settled.delete(name)
    this.#handlers.settled(name)
    this.#recheck(path, state)
    this.#checkQuiet()
  }

  #recheck(path: string, before: FileState | undefined): void {
    clearTimeout(this.#rechecks.get(path))
    const timer = setTimeout(async () => {
      const state = await stateOf(path)
      if (this.#rechecks.get(path) !== timer) return
      this.#rechecks.delete(path)
      if (!isSame(state, before)) this.#changed(path)
    }, recheckMs)
    this.#rechecks.set(path, timer)
  }

  #checkQuiet(): void {
    if (this.#closed || (this.#scanned && this.#unsettled.size === 0)) this.#onQuiet()
  }
}

/** State of a file without its contents. */
interface FileState {
  readonly size: number
  /** Modification time, unix ms. */
  readonly time: number
  /** Modification time in the precision of the system. */
  readonly exactTime: number
  readonly inode: number
  readonly mode: number
}

/** Resolves to undefined for a missing file. */
async function stateOf(path: string): Promise<FileState | undefined> {
  const stats = await lstat(path).catch(() => undefined)
  if (!stats) return undefined
  const { size, mtimeMs, ino, mode } = stats
  return { size, time: Math.round(mtimeMs), exactTime: mtimeMs, inode: ino, mode }
}

/** Whether two states are equal. `null` stands for an unknown state. */
function isSame(a: FileState | undefined, b: FileState | undefined | null): boolean {
  if (!a || !b) return a === b
  return a.size === b.size && a.exactTime === b.exactTime && a.inode === b.inode && a.mode === b.mode
}
