import { existsSync, type Stats } from 'node:fs'
import { realpath, stat } from 'node:fs/promises'
import { join, sep } from 'node:path'
import { setLongTimeout, systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { FileOnDisk } from './shared-directory.js'
import { DeletionDetector } from './deletion-detector.js'
import { RootGuard } from './root-guard.js'
import { WatchedTree } from './watched-tree.js'

/** Editors replace a file by removing it first. A file that returns within this time does not count as deleted. */
const replaceWindowMs = 100
/** Interval for changes that the system does not report: of the root, of mounts, and of the targets of links. */
const pollIntervalMs = 250
/** Polls between two full scans, which find changes on file systems without events. */
const pollsPerScan = 240
/** Events between two polls from which some may have been dropped: half of what Linux holds. */
const burstThreshold = 8_192
/** Checks in a row that find a file changed, after which it is reported as busy. */
const checksUntilBusy = 25
/** Longest pause between two checks during `close`. */
const maxClosingSettleMs = 1_000

/** The settings of a {@link Watch}, and the receivers of its reports. */
export interface FileWatcherOptions {
  readonly followsLinks?: boolean
  /** Whether the watch may create a temporary file in the root, to find out whether it was recreated. */
  readonly mayProbe?: boolean
  /**
   * A file was created, changed or deleted, and has not changed for `settleMs`.
   *
   * @param deletedAt for a missing file, the time at which the watch noticed its last change, unix ms
   */
  onSettled(name: string, deletedAt?: number): void
  /** The system returned an error, the root is missing, or a file does not settle. */
  onError(error: Error): void
  /** Another folder has taken the place of the root. Reports about its files follow. */
  onRootReplaced?(): void
}

/** A name that may still change. */
interface UnsettledFile {
  /** State at the last check; null before the first. */
  state: FileState | undefined | null
  checks: number
  /** Time at which the last change was noticed, unix ms. */
  changedAt: number
  /** Whether an event came during the check, which may then have read the state before it. */
  isStale: boolean
  cancel: (() => void) | undefined
}

/**
 * Watches a file, or all files of a folder and its subfolders. Names are relative paths with `/` separators.
 *
 * A file is reported once its size and time have not changed for `settleMs`, so unfinished files are not reported. The
 * watch follows the path: it continues when the folder is replaced, or when a link in the path gets another target.
 */
export class FileWatcher {
  /** A report about a missing file does not mean that it was deleted: this object decides that. */
  readonly deletionDetector: DeletionDetector
  readonly #tree: WatchedTree
  readonly #options: FileWatcherOptions
  readonly #poller: NodeJS.Timeout
  #settleMs: number
  /** Like the other collections, bounded by the number of files. */
  readonly #unsettled = new Map<string, UnsettledFile>()
  /** State of each file in its last report, and of each linked folder. */
  readonly #settled = new Map<string, FileState>()
  /** Names for which `open` or `close` waits. */
  readonly #awaited = new Set<string>()
  #onAllSettled: () => void = () => undefined
  #phase: 'opening' | 'running' | 'closing' | 'closed' = 'opening'
  #isScanning = false
  /** The root at the last look; undefined while it is missing. */
  #rootStats: Stats | undefined
  /** Whether the root has shown a birthtime that is neither 0 nor its ctime. */
  #hasBirthTime = false
  /** Unlike the tree's watchers, it survives scans and lasts until `close` has finished. */
  #guard: RootGuard | undefined
  /** {@link Tree.events} when the guard was created. */
  #eventsAtGuard = 0
  #lastRootCheck: Promise<void> = Promise.resolve()
  #isPolling = false
  #pollsToScan = pollsPerScan
  #eventsAtLastPoll = WatchedTree.eventCount
  /** Whether the last poll followed a burst of events. */
  #hadBurst = false
  /** Files that existed when `close` was called. A later deletion is not reported. */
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
    // also keeps the process alive
    this.#poller = setInterval(() => void this.#poll(), pollIntervalMs)
  }

  /**
   * Starts to watch. Resolves when all existing files have been reported, except those that are being written. Rejects
   * with `ENOENT` for a missing path.
   */
  static async open(path: string, settleMs: number, options: FileWatcherOptions): Promise<FileWatcher> {
    const self = new FileWatcher(path, (await stat(path)).isDirectory(), settleMs, options)
    await self.#scanAndSettle()
    self.#phase = 'running'
    return self
  }

  /** The reported files below a name; none unless it is a folder. */
  filesBelow(name: string): string[] {
    return [...this.#tree.namesBelow(name)].filter((below) => this.#settled.has(below))
  }

  /** Real path of the root; for a single file, of its folder. */
  get root(): string {
    return this.#tree.realRoot
  }

  /** See {@link Tree.locate}. */
  locate(name: string): Promise<string | undefined> {
    return this.#tree.locate(name)
  }

  /**
   * Whether a file that was read (undefined: missing) is in the state that was last reported. If not, it is being
   * changed, and will be reported again.
   */
  confirmSettled(name: string, file: FileOnDisk | undefined): boolean {
    const settled = this.#settled.get(name)
    if (settled?.size === file?.data.length && settled?.time === file?.time) return true
    this.scheduleCheck(name)
    return false
  }

  /** Reports a name once it has settled, even if the system reports no change. */
  scheduleCheck(name: string): void {
    if (this.#phase !== 'closed' && !this.#unsettled.has(name)) this.#startChecking(name)
  }

  /** Looks whether the root is still the same folder. */
  checkRoot(): Promise<void> {
    return this.#refreshRoot()
  }

  /** Must be called in the turn in which the user closes. Notes which files exist. */
  snapshotForClose(): void {
    const names = [...this.#settled.keys(), ...this.#unsettled.keys()]
    this.#filesAtClose = new Set(names.filter((name) => existsSync(join(this.#tree.rootPath, name))))
  }

  /** Reports the changes up to now, and stops. A file that is still being written is reported as an error. */
  async close(): Promise<void> {
    if (this.#phase !== 'running') return
    this.#phase = 'closing'
    this.#tree.close()
    this.#settleMs = Math.min(this.#settleMs, maxClosingSettleMs)
    for (const [name, { cancel, changedAt }] of this.#unsettled) {
      cancel?.()
      this.#startChecking(name, { changedAt })
    }
    await this.#scanAndSettle()
    this.#phase = 'closed'
    clearInterval(this.#poller)
    this.#guard?.close()
    for (const [name, { cancel, checks }] of this.#unsettled) {
      cancel?.()
      if (checks > 1) this.#reportBusy(name)
    }
    this.#unsettled.clear()
  }

  async #scanAndSettle(): Promise<void> {
    this.#isScanning = true
    for (const name of this.#unsettled.keys()) this.#awaited.add(name)
    await this.#refreshRoot({ mustScan: true })
    this.#isScanning = false
    if (this.#awaited.size > 0) await new Promise<void>((resolve) => (this.#onAllSettled = resolve))
  }

  async #poll(): Promise<void> {
    if (this.#isPolling || this.#phase !== 'running') return
    this.#isPolling = true
    this.#hadBurst = this.#isInBurst
    // one scan after a burst is enough
    if (this.#hadBurst) this.#pollsToScan = 2
    this.#eventsAtLastPoll = WatchedTree.eventCount
    const isDue = --this.#pollsToScan === 0
    if (isDue) this.#pollsToScan = pollsPerScan
    await this.#refreshRoot({ mustScan: isDue })
    await this.#tree.detectMounts()
    await this.#compareAll([...this.#tree.links])
    this.#isPolling = false
  }

  /** Looks at the root, and scans it if it is another one or if `mustScan`. Never rejects. */
  #refreshRoot({ mustScan = false, isSuspect = false } = {}): Promise<void> {
    return (this.#lastRootCheck = this.#lastRootCheck.then(async () => {
      if (this.#phase === 'closed') return
      const tree = this.#tree
      const before = this.#rootStats
      let oldGuard: RootGuard | undefined
      try {
        const base = await realpath(tree.rootPath)
        // Renewed before the stat, so that the new guard notices any replacement that the stat misses.
        if (this.#mayRootBeReplaced) oldGuard = this.#renewGuard(base)
        const root = await stat(join(base, sep))
        this.#hasBirthTime ||= root.birthtimeMs > 0 && root.birthtimeMs !== root.ctimeMs
        const hadEvent = this.#guard ? oldGuard?.hadEvent === true : isSuspect
        const isSameInode = base === tree.realRoot && root.dev === before?.dev && root.ino === before.ino
        const isKnown = isSameInode && ((await this.#probeRoot(oldGuard)) ?? this.#isSameRoot(before, root, hadEvent))
        if (isKnown && root.mode !== before.mode) {
          // each file's record contains the mode of the root
          this.#rootStats = root
          for (const name of this.#settled.keys()) this.scheduleCheck(name)
        }
        if (isKnown && !mustScan) return
        if (!isKnown) {
          if (tree.realRoot !== '') this.#options.onRootReplaced?.()
          tree.unwatch('')
          this.#renewGuard(base)?.close()
          tree.realRoot = base
          this.#rootStats = root
        }
        await tree.scan('')
      } catch (error) {
        if (!before) return
        this.#rootStats = undefined
        this.#guard?.close()
        tree.unwatch('')
        if (this.#phase !== 'closing') this.#options.onError(error as Error)
      } finally {
        oldGuard?.close()
      }
      await this.#compareAll([...this.#settled.keys()])
    }))
  }

  /**
   * A new folder can reuse the inode, and then only its birthtime differs. That of the same folder can move too: some
   * systems return ctime for it, and an overlay copies the folder. So it counts only with another sign of a change.
   */
  #isSameRoot(before: Stats, now: Stats, hadEvent: boolean): boolean {
    if (now.birthtimeMs === before.birthtimeMs) return true
    // a look can come before the event
    if (hadEvent || now.mode !== before.mode) return false
    return !(this.#mayHaveMissedEvents && this.#hasBirthTime)
  }

  /**
   * Without birthtimes, a new folder can have the same stats as the old one, and only a probe can distinguish them. It
   * can disturb other programs, so it runs only if a deletion is at stake. Resolves to undefined without a verdict.
   */
  async #probeRoot(oldGuard: RootGuard | undefined): Promise<boolean | undefined> {
    if (!oldGuard || this.#hasBirthTime || !this.deletionDetector.hasMissingFile) return undefined
    return this.#guard?.isSameAs(oldGuard)
  }

  /** Whether the guard has seen an event about the root, or may have missed one. */
  get #mayRootBeReplaced(): boolean {
    // While closing, an event that is still pending would come too late.
    if (this.#phase === 'closing') return true
    return (
      this.#guard?.hadEvent === true ||
      (this.#mayHaveMissedEvents && WatchedTree.eventCount - this.#eventsAtGuard >= burstThreshold)
    )
  }

  /** Returns the previous guard, which the caller must close. */
  #renewGuard(base: string): RootGuard | undefined {
    const old = this.#guard
    const isNeeded = this.#options.mayProbe === true && process.platform === 'linux' && this.#phase !== 'closed'
    this.#guard = isNeeded ? new RootGuard(base) : undefined
    this.#eventsAtGuard = WatchedTree.eventCount
    return old
  }

  get #mayHaveMissedEvents(): boolean {
    return this.#hadBurst || this.#isInBurst
  }

  get #isInBurst(): boolean {
    return WatchedTree.eventCount - this.#eventsAtLastPoll >= burstThreshold
  }

  #handleChange(name: string, isCertain: boolean): void {
    if (this.#phase === 'closed') return
    if (name === '') return void this.#refreshRoot({ mustScan: true, isSuspect: true })
    const unsettled = this.#unsettled.get(name)
    if (unsettled && isCertain) unsettled.changedAt = Date.now()
    if (unsettled) unsettled.isStale ||= isCertain
    // known files are compared after the scan
    else if (isCertain || !this.#settled.has(name)) this.#startChecking(name, { isFound: !isCertain })
  }

  async #compareAll(names: readonly string[]): Promise<void> {
    await Promise.all(names.map((name) => this.#compare(name)))
  }

  async #compare(name: string): Promise<void> {
    if (this.#unsettled.has(name)) return
    const state = await this.#readState(name)
    const isLost = state?.isDirectory === true && !this.#tree.hasDir(name)
    if (isLost || !isSameState(state, this.#settled.get(name))) this.scheduleCheck(name)
  }

  #startChecking(name: string, { isFound = false, changedAt = Date.now() } = {}): void {
    const unsettled: UnsettledFile = { state: null, checks: 0, changedAt, isStale: false, cancel: undefined }
    this.#unsettled.set(name, unsettled)
    if (this.#isScanning || (isFound && this.#phase !== 'running')) this.#awaited.add(name)
    void this.#check(name, unsettled, isFound && this.#phase === 'opening')
  }

  /**
   * Checks a file repeatedly until two checks in a row find the same state. During the first scan, the age of a file is
   * enough. Later it is not: a file that is being truncated can be empty and still have its old time.
   */
  async #check(name: string, unsettled: UnsettledFile, trustsAge = false): Promise<void> {
    unsettled.isStale = false
    const state = await this.#readState(name)
    if (this.#unsettled.get(name) !== unsettled) return
    if (state?.isDirectory || this.#tree.hasDir(name)) await this.#rescan(name, state)
    if (this.#unsettled.get(name) !== unsettled) return
    const isOld = trustsAge && state !== undefined && Date.now() - state.time >= this.#settleMs
    const isQuiet = isOld || state?.isDirectory === true || isSameState(state, unsettled.state)
    if (isQuiet && !unsettled.isStale) return this.#report(name, state, unsettled.changedAt)
    unsettled.state = state
    if (++unsettled.checks > 1) this.#stopAwaiting(name)
    if (unsettled.checks === checksUntilBusy) this.#reportBusy(name)
    const waitMs = state && !state.isDirectory ? this.#settleMs : replaceWindowMs
    unsettled.cancel = setLongTimeout(systemClock, waitMs, () => void this.#check(name, unsettled))
  }

  /** Handles a name that is or was a folder. */
  async #rescan(name: string, state: FileState | undefined): Promise<void> {
    const before = [...this.#tree.namesBelow(name)]
    if (state?.isDirectory) await this.#tree.scan(name)
    else this.#tree.unwatch(name)
    await this.#compareAll(before.filter((below) => this.#settled.has(below)))
  }

  #report(name: string, state: FileState | undefined, changedAt: number): void {
    this.#unsettled.delete(name)
    this.#stopAwaiting(name)
    if (!state && this.#filesAtClose.has(name)) return
    if (state && (!state.isDirectory || this.#tree.links.has(name))) this.#settled.set(name, state)
    else this.#settled.delete(name)
    this.#options.onSettled(name, state ? undefined : changedAt)
  }

  #stopAwaiting(name: string): void {
    if (this.#awaited.delete(name) && this.#awaited.size === 0) this.#onAllSettled()
  }

  #reportBusy(name: string): void {
    const message = `${JSON.stringify(name)} is not shared while it changes more often than settleMS allows`
    this.#options.onError(new TelepathineError('ERR_BUSY', message))
  }

  /** Resolves to undefined for a file that is missing or cannot be examined. */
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

/** State of a file without its contents. */
interface FileState {
  readonly size: number
  /** Modification time, unix ms. */
  readonly time: number
  /** Modification time in the precision of the system. */
  readonly exactTime: number
  /** Shows an edit that has restored the modification time. */
  readonly changeTime: number
  readonly inode: number
  readonly device: number
  readonly mode: number
  readonly isFile: boolean
  readonly isDirectory: boolean
}

/** Whether two states are equal. `null` stands for an unknown state. */
function isSameState(a: FileState | undefined, b: FileState | undefined | null): boolean {
  if (!a || !b) return a === b
  if (a.device !== b.device || (a.isFile && a.changeTime !== b.changeTime)) return false
  return a.size === b.size && a.exactTime === b.exactTime && a.inode === b.inode && a.mode === b.mode
}
