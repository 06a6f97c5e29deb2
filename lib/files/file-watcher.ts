import { existsSync, type Stats } from 'node:fs'
import { realpath, stat } from 'node:fs/promises'
import { join, sep } from 'node:path'
import { setLongTimeout, systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { FileOnDisk } from './shared-directory.js'
import { DeletionDetector } from './deletion-detector.js'
import { RootWatcher } from './root-watcher.js'
import { WatchedTree } from './watched-tree.js'

/**
 * Some editors replace a file by removing it first, so a file that reappears within this time isn't treated as deleted.
 */
const deletionGraceMs = 100
/** How often to poll for changes that generate no events: changes to the root, to mounts, and to symlink targets. */
const pollIntervalMs = 250
/** The number of polls between full scans, which detect changes on file systems that don't generate events. */
const pollsPerScan = 240
/**
 * If this many events arrive between two polls, some might have been dropped. This is half the default size of the
 * Linux event queue.
 */
const eventBurstThreshold = 8_192
/** A file is reported as busy after this many consecutive checks find that it has changed. */
const maxChecksBeforeBusyError = 25
/** The upper limit for `settleMs` (the delay between two checks of a file) during `close`. */
const maxSettleMsOnClose = 1_000

/** Options and callbacks for a {@link FileWatcher}. */
export interface FileWatcherOptions {
  readonly followsLinks?: boolean
  /** Whether the watcher may create a temporary file in the root to find out whether the root was recreated. */
  readonly mayProbe?: boolean
  /**
   * Called when a file that was created, changed or deleted has stayed unchanged for `settleMs`.
   *
   * @param deletedAt set only if the file is missing. It is the time at which the watcher noticed the last change, in
   *   Unix ms.
   */
  onSettled(name: string, deletedAt?: number): void
  /** Called on a file system error, if the root is missing, or if a file keeps changing. */
  onError(error: Error): void
  /** Called when a different directory has replaced the root. Its files are reported afterwards. */
  onRootReplaced?(): void
}

/** A file that might still be changing. */
interface ChangingFile {
  /** The file's state at the last check, or null before the first check. */
  state: FileState | undefined | null
  checks: number
  /** When the last change was noticed, in Unix ms. */
  changedAt: number
  /** Whether a file system event arrived while the file was being checked, so the result may be outdated. */
  isStale: boolean
  cancel: (() => void) | undefined
}

/**
 * Watches a single file, or all files in a directory tree. Names are relative paths with `/` separators.
 *
 * A file is reported only once its size and timestamps have been stable for `settleMs`, so partially written files
 * aren't reported. The watcher follows the path, so it keeps working if the directory is replaced or a symlink in the
 * path is repointed.
 */
export class FileWatcher {
  /** Determines whether a missing file was actually deleted, or is only hidden, for example by an unmounted volume. */
  readonly deletionDetector: DeletionDetector
  readonly #tree: WatchedTree
  readonly #options: FileWatcherOptions
  readonly #pollTimer: NodeJS.Timeout
  #settleMs: number
  /**
   * The files that have changed recently and haven't been reported yet. Like the other collections here, this is
   * bounded by the number of files.
   */
  readonly #changingFiles = new Map<string, ChangingFile>()
  /** The last reported state of each file, and of each symlinked directory. */
  readonly #reportedStates = new Map<string, FileState>()
  /** The files that must be checked before `open` or `close` can resolve. */
  readonly #pendingScanFiles = new Set<string>()
  #onAllSettled: () => void = () => undefined
  #phase: 'opening' | 'running' | 'closing' | 'closed' = 'opening'
  #isScanning = false
  /** The root's stats at the last check, or undefined while the root is missing. */
  #rootStats: Stats | undefined
  /** Whether the root has ever had a real birthtime, meaning one that is neither 0 nor equal to its ctime. */
  #hasBirthTime = false
  /**
   * Detects replacement of the root directory. Unlike the watchers in `#tree`, this one isn't recreated by a scan, and
   * stays open until `close` has finished.
   */
  #rootWatcher: RootWatcher | undefined
  /** The value of {@link WatchedTree.eventCount} when `#rootWatcher` was created. */
  #eventCountAtWatchStart = 0
  #lastRootCheck: Promise<void> = Promise.resolve()
  #isPolling = false
  #pollsUntilScan = pollsPerScan
  #eventsAtLastPoll = WatchedTree.eventCount
  /** Whether the last poll found a burst of file system events, some of which may have been dropped. */
  #hadEventBurst = false
  /** The known files that existed when `close` was called. If they are deleted later, that isn't reported. */
  #filesAtClose = new Set<string>()

  private constructor(path: string, isDirectory: boolean, settleMs: number, options: FileWatcherOptions) {
    this.#settleMs = settleMs
    this.#options = options
    this.#tree = new WatchedTree(path, isDirectory, options.followsLinks === true, {
      onChange: (name, change) => this.#handleChange(name, change === 'certain'),
      onRename: (name) => this.deletionDetector.handleRename(name),
      onError: (error) => options.onError(error),
    })
    this.deletionDetector = new DeletionDetector(this.#tree)
    // This timer also keeps the process alive.
    this.#pollTimer = setInterval(() => void this.#poll(), pollIntervalMs)
  }

  /**
   * Starts watching. Resolves once all existing files have been reported, except for any that are still being written.
   * Rejects with `ENOENT` if the path doesn't exist.
   */
  static async open(path: string, settleMs: number, options: FileWatcherOptions): Promise<FileWatcher> {
    const self = new FileWatcher(path, (await stat(path)).isDirectory(), settleMs, options)
    await self.#scanAndWaitUntilStable()
    self.#phase = 'running'
    return self
  }

  /** Returns the previously reported files under the directory `name`, or an empty array if it isn't a directory. */
  filesBelow(name: string): string[] {
    return [...this.#tree.namesBelow(name)].filter((below) => this.#reportedStates.has(below))
  }

  /** Returns a file's last reported size in bytes, or undefined if it was missing. */
  sizeOf(name: string): number | undefined {
    return this.#reportedStates.get(name)?.size
  }

  /** The root's real path. When watching a single file, the root is the file's directory. */
  get root(): string {
    return this.#tree.realRoot
  }

  /** See {@link WatchedTree.locate}. */
  locate(name: string): Promise<string | undefined> {
    return this.#tree.locate(name)
  }

  /**
   * Returns whether a file that was just read still matches the state that the watcher last reported. If it doesn't,
   * the file is still changing, and the watcher will report it again. Pass undefined as `file` if the file is missing.
   */
  confirmStable(name: string, file: FileOnDisk | undefined): boolean {
    const settled = this.#reportedStates.get(name)
    if (settled?.size === file?.data.length && settled?.time === file?.time) return true
    this.scheduleCheck(name)
    return false
  }

  /**
   * Starts checking a file, even if there was no file system event for it, and reports the file once it stops changing.
   */
  scheduleCheck(name: string): void {
    if (this.#phase !== 'closed' && !this.#changingFiles.has(name)) this.#startChecking(name)
  }

  /** Checks whether the root is still the same directory. */
  checkRoot(): Promise<void> {
    return this.#refreshRoot()
  }

  /** Records which files currently exist. Must be called synchronously when the user calls `close`. */
  snapshotForClose(): void {
    const names = [...this.#reportedStates.keys(), ...this.#changingFiles.keys()]
    this.#filesAtClose = new Set(names.filter((name) => existsSync(join(this.#tree.rootPath, name))))
  }

  /**
   * Reports all changes so far, and then stops watching. A file that is still being written is reported as an error.
   */
  async close(): Promise<void> {
    if (this.#phase !== 'running') return
    this.#phase = 'closing'
    this.#tree.close()
    this.#settleMs = Math.min(this.#settleMs, maxSettleMsOnClose)
    for (const [name, { cancel, changedAt }] of this.#changingFiles) {
      cancel?.()
      this.#startChecking(name, { changedAt })
    }
    await this.#scanAndWaitUntilStable()
    this.#phase = 'closed'
    clearInterval(this.#pollTimer)
    this.#rootWatcher?.close()
    for (const [name, { cancel, checks }] of this.#changingFiles) {
      cancel?.()
      if (checks > 1) this.#reportBusy(name)
    }
    this.#changingFiles.clear()
  }

  async #scanAndWaitUntilStable(): Promise<void> {
    this.#isScanning = true
    for (const name of this.#changingFiles.keys()) this.#pendingScanFiles.add(name)
    await this.#refreshRoot({ mustScan: true })
    this.#isScanning = false
    if (this.#pendingScanFiles.size > 0) await new Promise<void>((resolve) => (this.#onAllSettled = resolve))
  }

  async #poll(): Promise<void> {
    if (this.#isPolling || this.#phase !== 'running') return
    this.#isPolling = true
    this.#hadEventBurst = this.#isInEventBurst
    // Postpone the scan until the burst is over, because a single scan is enough.
    if (this.#hadEventBurst) this.#pollsUntilScan = 2
    this.#eventsAtLastPoll = WatchedTree.eventCount
    const isDue = --this.#pollsUntilScan === 0
    if (isDue) this.#pollsUntilScan = pollsPerScan
    await this.#refreshRoot({ mustScan: isDue })
    await this.#tree.detectMounts()
    await this.#checkAllIfChanged([...this.#tree.links])
    this.#isPolling = false
  }

  /** Checks the root, and scans it if it has been replaced or `mustScan` is set. Never rejects. */
  #refreshRoot({ mustScan = false, isSuspect = false } = {}): Promise<void> {
    return (this.#lastRootCheck = this.#lastRootCheck.then(async () => {
      if (this.#phase === 'closed') return
      const tree = this.#tree
      const before = this.#rootStats
      let oldWatcher: RootWatcher | undefined
      try {
        const base = await realpath(tree.rootPath)
        // Create a new root watcher before calling `stat`, so that the watcher detects any replacement that `stat`
        // misses.
        if (this.#mayRootBeReplaced) oldWatcher = this.#renewRootWatcher(base)
        const root = await stat(join(base, sep))
        this.#hasBirthTime ||= root.birthtimeMs > 0 && root.birthtimeMs !== root.ctimeMs
        const hadEvent = this.#rootWatcher ? oldWatcher?.hadEvent === true : isSuspect
        const isSameInode = base === tree.realRoot && root.dev === before?.dev && root.ino === before.ino
        const isKnown = isSameInode && ((await this.#probeRoot(oldWatcher)) ?? this.#isSameRoot(before, root, hadEvent))
        if (isKnown && root.mode !== before.mode) {
          // Recheck every file, because each file's record includes the root's mode.
          this.#rootStats = root
          for (const name of this.#reportedStates.keys()) this.scheduleCheck(name)
        }
        if (isKnown && !mustScan) return
        if (!isKnown) {
          if (tree.realRoot !== '') this.#options.onRootReplaced?.()
          tree.unwatch('')
          this.#renewRootWatcher(base)?.close()
          tree.realRoot = base
          this.#rootStats = root
        }
        await tree.scan('')
      } catch (error) {
        if (!before) return
        this.#rootStats = undefined
        this.#rootWatcher?.close()
        tree.unwatch('')
        if (this.#phase !== 'closing') this.#options.onError(error as Error)
      } finally {
        oldWatcher?.close()
      }
      await this.#checkAllIfChanged([...this.#reportedStates.keys()])
    }))
  }

  /**
   * Whether the root is still the same directory, given that its inode is unchanged. A new directory can reuse the old
   * inode, in which case only the birthtime differs.
   *
   * However, an existing directory's birthtime can also change, because some systems report the ctime instead, and
   * overlay file systems copy directories. A different birthtime therefore indicates a replacement only if there is
   * another sign of a change.
   */
  #isSameRoot(before: Stats, now: Stats, hadEvent: boolean): boolean {
    if (now.birthtimeMs === before.birthtimeMs) return true
    // Treat a different mode as a sign of replacement too, because this check can run before the file system event
    // arrives.
    if (hadEvent || now.mode !== before.mode) return false
    return !(this.#mayHaveMissedEvents && this.#hasBirthTime)
  }

  /**
   * Uses a temporary probe file to determine whether the root is still the same directory. This is needed on file
   * systems without birthtimes, where a new directory can have the same stats as the old one. Probing can disturb other
   * programs, so it is done only if a file is missing. Resolves to undefined if the probe is skipped.
   */
  async #probeRoot(oldWatcher: RootWatcher | undefined): Promise<boolean | undefined> {
    if (!oldWatcher || this.#hasBirthTime || !this.deletionDetector.hasMissingFile) return undefined
    return this.#rootWatcher?.isSameAs(oldWatcher)
  }

  /**
   * Whether the root may have been replaced. This is the case if `#rootWatcher` has seen a file system event for the
   * root, or may have missed one.
   */
  get #mayRootBeReplaced(): boolean {
    // While closing, assume that the root may have been replaced, because a pending file system event would arrive too
    // late.
    if (this.#phase === 'closing') return true
    return (
      this.#rootWatcher?.hadEvent === true ||
      (this.#mayHaveMissedEvents && WatchedTree.eventCount - this.#eventCountAtWatchStart >= eventBurstThreshold)
    )
  }

  /** Replaces the root watcher with a new one. Returns the previous watcher, which the caller must close. */
  #renewRootWatcher(base: string): RootWatcher | undefined {
    const old = this.#rootWatcher
    const isNeeded = this.#options.mayProbe === true && process.platform === 'linux' && this.#phase !== 'closed'
    this.#rootWatcher = isNeeded ? new RootWatcher(base) : undefined
    this.#eventCountAtWatchStart = WatchedTree.eventCount
    return old
  }

  get #mayHaveMissedEvents(): boolean {
    return this.#hadEventBurst || this.#isInEventBurst
  }

  get #isInEventBurst(): boolean {
    return WatchedTree.eventCount - this.#eventsAtLastPoll >= eventBurstThreshold
  }

  #handleChange(name: string, isCertain: boolean): void {
    if (this.#phase === 'closed') return
    if (name === '') return void this.#refreshRoot({ mustScan: true, isSuspect: true })
    const unsettled = this.#changingFiles.get(name)
    if (unsettled && isCertain) unsettled.changedAt = Date.now()
    if (unsettled) unsettled.isStale ||= isCertain
    // Skip a known file that a scan has found, because all known files are checked for changes after the scan.
    else if (isCertain || !this.#reportedStates.has(name)) this.#startChecking(name, { isFound: !isCertain })
  }

  async #checkAllIfChanged(names: readonly string[]): Promise<void> {
    await Promise.all(names.map((name) => this.#checkIfChanged(name)))
  }

  async #checkIfChanged(name: string): Promise<void> {
    if (this.#changingFiles.has(name)) return
    const state = await this.#readState(name)
    const isLost = state?.isDirectory === true && !this.#tree.hasDir(name)
    if (isLost || !isSameState(state, this.#reportedStates.get(name))) this.scheduleCheck(name)
  }

  #startChecking(name: string, { isFound = false, changedAt = Date.now() } = {}): void {
    const unsettled: ChangingFile = { state: null, checks: 0, changedAt, isStale: false, cancel: undefined }
    this.#changingFiles.set(name, unsettled)
    if (this.#isScanning || (isFound && this.#phase !== 'running')) this.#pendingScanFiles.add(name)
    void this.#checkUntilStable(name, unsettled, isFound && this.#phase === 'opening')
  }

  /**
   * Checks a file repeatedly until two consecutive checks find the same state, and then reports it. During the first
   * scan (`trustsAge`), a file whose mtime is at least `settleMs` old is reported immediately. That isn't safe later,
   * because a file that is being truncated can be empty and still have its old mtime.
   */
  async #checkUntilStable(name: string, unsettled: ChangingFile, trustsAge = false): Promise<void> {
    unsettled.isStale = false
    const state = await this.#readState(name)
    if (this.#changingFiles.get(name) !== unsettled) return
    if (state?.isDirectory || this.#tree.hasDir(name)) await this.#rescanDir(name, state)
    if (this.#changingFiles.get(name) !== unsettled) return
    const isOld = trustsAge && state !== undefined && Date.now() - state.time >= this.#settleMs
    const isQuiet = isOld || state?.isDirectory === true || isSameState(state, unsettled.state)
    if (isQuiet && !unsettled.isStale) return this.#reportStableFile(name, state, unsettled.changedAt)
    unsettled.state = state
    if (++unsettled.checks > 1) this.#stopWaitingForFile(name)
    if (unsettled.checks === maxChecksBeforeBusyError) this.#reportBusy(name)
    const waitMs = state && !state.isDirectory ? this.#settleMs : deletionGraceMs
    unsettled.cancel = setLongTimeout(systemClock, waitMs, () => void this.#checkUntilStable(name, unsettled))
  }

  /** Handles a name that is, or used to be, a directory. */
  async #rescanDir(name: string, state: FileState | undefined): Promise<void> {
    const before = [...this.#tree.namesBelow(name)]
    if (state?.isDirectory) await this.#tree.scan(name)
    else this.#tree.unwatch(name)
    await this.#checkAllIfChanged(before.filter((below) => this.#reportedStates.has(below)))
  }

  #reportStableFile(name: string, state: FileState | undefined, changedAt: number): void {
    this.#changingFiles.delete(name)
    this.#stopWaitingForFile(name)
    if (!state && this.#filesAtClose.has(name)) return
    if (state && (!state.isDirectory || this.#tree.links.has(name))) this.#reportedStates.set(name, state)
    else this.#reportedStates.delete(name)
    this.#options.onSettled(name, state ? undefined : changedAt)
  }

  #stopWaitingForFile(name: string): void {
    if (this.#pendingScanFiles.delete(name) && this.#pendingScanFiles.size === 0) this.#onAllSettled()
  }

  #reportBusy(name: string): void {
    const message = `${JSON.stringify(name)} is not shared while it changes more often than settleMS allows`
    this.#options.onError(new TelepathineError('ERR_BUSY', message))
  }

  /** Reads a file's metadata. Resolves to undefined if the file is missing or can't be accessed. */
  async #readState(name: string): Promise<FileState | undefined> {
    const stats = await this.#tree.stat(name).catch(() => undefined)
    if (!stats) return undefined
    const { size, mtimeMs, ctimeMs, ino, mode } = stats
    const kind = { isFile: stats.isFile(), isDirectory: stats.isDirectory() }
    return {
      size,
      time: Math.round(mtimeMs),
      exactTime: mtimeMs,
      changeTime: ctimeMs,
      inode: ino,
      device: stats.dev,
      mode,
      ...kind,
    }
  }
}

/** A file's metadata, used to detect changes. */
interface FileState {
  readonly size: number
  /** The modification time, in whole Unix ms. */
  readonly time: number
  /** The modification time at the file system's full precision. */
  readonly exactTime: number
  /** The ctime, which reveals edits that preserve the modification time. */
  readonly changeTime: number
  readonly inode: number
  readonly device: number
  readonly mode: number
  readonly isFile: boolean
  readonly isDirectory: boolean
}

/** Whether two states are equal. `null` means that the state is unknown. */
function isSameState(a: FileState | undefined, b: FileState | undefined | null): boolean {
  if (!a || !b) return a === b
  if (a.device !== b.device || (a.isFile && a.changeTime !== b.changeTime)) return false
  return a.size === b.size && a.exactTime === b.exactTime && a.inode === b.inode && a.mode === b.mode
}
