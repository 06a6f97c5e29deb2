import { systemClock } from '../common/time/clock.js'
import type { Telepathine } from '../telepathine.js'
import { TelepathineError } from '../common/errors.js'
import { type FileOnDisk, Folder, type Permissions } from './folder.js'
import { Ledger } from './ledger.js'
import { nameFault } from './name.js'
import { absolutePath, fileConfig, type FileConfig, type FileSyncOptions } from './options.js'
import {
  hashOf,
  isNewer,
  isVersion,
  permissionsOf,
  recordOf,
  toRecord,
  versionOf,
  type FileRecord,
  type FileVersion,
} from './record.js'
import { FileShare, isStopped, taskPrefix } from './share.js'
import { Watch } from './watch.js'

/** Time that each peer before this one gets to take over a file. It may not have the file. */
const takeOverMs = 2_000
/** A record stays shared for so long after `close`, if it is younger. It may not have reached other peers yet. */
const lingerMs = 60_000

/** A file in the ledger. */
interface Entry {
  /** Time of its deletion, unix ms; undefined while it exists. */
  readonly deletedAt?: number
  /** Time of the latest version that this folder has had, unix ms. */
  readonly latest?: number
}

/**
 * Keeps a folder equal on all peers that sync it.
 *
 * The version of a file is its modification time, which is set on every copy. The file system thus stores the versions,
 * also for a peer that was away. The later change wins on every peer, so of two simultaneous changes one is lost. The
 * clocks of the peers should agree. Received files are recognised by their contents, and are not shared again as
 * changes.
 *
 * One peer shares each file: the one that changed it last, or after its departure the first of the others by name. The
 * others have the file only on disk. Folders are created and removed with their files; empty ones are not kept.
 *
 * A missing file counts as deleted only if this object sees it vanish. After a restart, or in a replaced folder, it is
 * restored and reported by an `error` event, because the folder may be a new, empty volume.
 *
 * ```ts
 * const sync = new FileSync(peer, 'our-folder')
 * await sync.ready()
 * ```
 */
export class FileSync extends FileShare {
  readonly #path: string
  readonly #config: FileConfig
  /** Version of each file, including remembered deletions. Bounded by the number of local and shared files. */
  readonly #versions = new Map<string, FileVersion>()
  /** Permissions of each file on this disk. Some file systems do not store what they are given. */
  readonly #permissions = new Map<string, Permissions>()
  /** Versions that this peer shares, with the time of their publication. */
  readonly #shared = new Map<string, FileVersion & { readonly at: number }>()
  /** Files without a sharer that another peer should take over, and whether it has had the time. */
  readonly #orphans = new Map<string, boolean>()
  #cancelTakeOver: (() => void) | undefined
  /** The files and the remembered deletions, for the next start. */
  #ledger: Ledger<Entry> | undefined
  /** Files that were known when the folder was replaced. If they are missing, they are fetched again. */
  readonly #displaced = new Set<string>()
  /** Times of the local deletions that wait in the queue, unix ms. Bounded by the number of known files. */
  readonly #deletedAt = new Map<string, number>()
  /** Times of the local changes that have kept an older modification time, such as renames, unix ms. */
  readonly #movedAt = new Map<string, number>()
  #isReplaced = false
  #folder: Folder | undefined
  #watch: Watch | undefined
  /** Whether all existing files have been read. */
  #scanned = false

  /**
   * Syncs a folder until {@link close}. Creates it if necessary.
   *
   * @throws TelepathineError `ERR_OPTION`
   */
  constructor(peer: Telepathine, path: string, options: FileSyncOptions = {}) {
    const config = fileConfig(options, [
      'keyPrefix',
      'maxFileSize',
      'maxTotalSize',
      'settleMS',
      'rememberDeletedMS',
      'stateDirectory',
      'source',
    ])
    super(peer, config.keyPrefix)
    this.#path = absolutePath(path)
    this.#config = config
    this.begin()
  }

  protected async open(): Promise<void> {
    const { keyPrefix, stateDirectory, settleMS } = this.#config
    this.#folder = await Folder.open(this.#path, this.#config)
    const isEntry = ({ deletedAt, latest }: Entry) => Number.isSafeInteger(deletedAt ?? latest)
    this.#ledger = await Ledger.open<Entry>(this.#path, `sync ${keyPrefix}`, stateDirectory, isEntry)
    for (const [name, { deletedAt }] of this.#ledger.entries) {
      if (deletedAt !== undefined) this.#versions.set(name, { time: deletedAt, hash: '' })
    }
    this.#watch = await Watch.open(this.#path, settleMS, {
      settled: (name, deletedAt) => this.#settled(name, deletedAt),
      failed: (error) => this.report(error),
      replaced: () => this.#replaced(),
    })
    await this.queue.passed()
    await this.#folder.removePartials(this.#versions.keys())
    // local changes are known before remote ones are applied, so neither hides the other
    this.#scanned = true
    this.peer.set(this.syncMark, true)
    this.listenForFiles((name) => this.queue.add(name))
    const handOver = () => {
      for (const name of this.#versions.keys()) this.queue.add(taskPrefix + name)
    }
    this.listen('peer:stop', handOver)
    this.listen('peer:start', handOver)
    this.listen('delete', (_: string, key: string) => key === this.syncMark && handOver())
    for (const [name, { hash }] of this.#versions) if (hash === '') this.queue.add(name)
    await this.queue.passed()
  }

  /** @internal */
  protected override get watch(): Watch | undefined {
    return this.#watch
  }

  protected override finish(): void {
    this.#cancelTakeOver?.()
    try {
      // the other peers then share the files of this one
      if (this.#scanned) this.peer.delete(this.syncMark)
      // a record that is set again moves to the end of the log, so those that may be unsent come first
      for (const [name, { hash, at }] of [...this.#shared].sort(([, a], [, b]) => b.at - a.at)) {
        // a deletion expires by itself
        if (hash === '') continue
        if (systemClock.now() - at < lingerMs) this.#linger(name)
        else this.#withdraw(name)
      }
    } catch (error) {
      if (!isStopped(error)) throw error
    }
  }

  /** Gives a shared record a short lifetime. If the peer is overloaded, the record stays as it is. */
  #linger(name: string): void {
    const key = this.keyPrefix + name
    const record = toRecord(this.peer.get(key))
    try {
      if (record) this.peer.set(key, record, Date.now() + lingerMs)
    } catch (error) {
      if (isStopped(error)) throw error
    }
  }

  /** Notes the time of a deletion. Its turn in a backlog may come after a later edit on another peer. */
  #settled(name: string, deletedAt: number | undefined): void {
    if (deletedAt === undefined) this.#deletedAt.delete(name)
    else if (this.#versions.get(name)?.hash && !this.#deletedAt.has(name)) this.#deletedAt.set(name, deletedAt)
    this.queue.add(name)
  }

  /** Handles a new folder at the path. It may be an empty volume, so its missing files do not count as deleted. */
  #replaced(): void {
    this.#isReplaced = true
    for (const [name, { hash }] of this.#versions) {
      if (hash !== '') this.#displaced.add(name)
      this.queue.add(name)
    }
  }

  /** @internal A removal runs alone: it also removes empty folders, and makes way for the files after it. */
  protected override mayOverlap(name: string): boolean {
    if (this.#isReplaced || name.startsWith(taskPrefix)) return false
    const record = this.newestOf(this.peer.allPeers(), name)
    return !record || !('deleted' in record)
  }

  /** Reconciles the file on disk, the shared records and the known version. */
  protected async update(name: string): Promise<void> {
    if (this.#isReplaced) {
      this.#isReplaced = false
      this.#folder = await Folder.open(this.#path, this.#config)
    }
    const folder = this.#folder
    if (!folder) return
    // a change of the membership does not read every file again
    if (name.startsWith(taskPrefix)) return this.#chooseSharer(name.slice(taskPrefix.length), folder)
    const fault = nameFault(name)
    if (fault) throw new TelepathineError('ERR_KEY', `${JSON.stringify(name)} is not synced: the name ${fault}`)
    const file = await folder.read(name)
    if (!this.#isReplaced && this.#displaced.delete(name) && !file) {
      this.#versions.delete(name)
      this.#deletedAt.delete(name)
      this.#withdraw(name)
    }
    const isSettled = await this.#publishLocalChange(name, file, folder)
    if (!isSettled || !this.#scanned) return
    const isCurrent = await this.#applyRemoteChange(name, file, folder)
    if (!isCurrent) return this.queue.add(name)
    await this.#chooseSharer(name, folder)
  }

  /**
   * Publishes a change that was made on this disk. Resolves to false if the file is incomplete, or has just received
   * another time. It is then updated again.
   */
  async #publishLocalChange(name: string, file: FileOnDisk | undefined, folder: Folder): Promise<boolean> {
    const known = this.#versions.get(name)
    const before = this.#permissions.get(name)
    const hasSameMode = !file || (file.executable === before?.executable && file.mode === before?.mode)
    const hasSameData = (file ? hashOf(file.data) : '') === (known?.hash ?? '')
    if (hasSameData && hasSameMode) return true
    if (this.#watch?.confirms(name, file) === false) return false
    if (!file) {
      await this.#watch?.checkRoot()
      await folder.mustExist()
      if (this.#displaced.has(name)) return false
      const deletedAt = this.#deletedAt.get(name) ?? Date.now()
      await this.#publish(name, { deleted: true, time: Math.max(deletedAt, (known?.time ?? 0) + 1) })
      return true
    }
    // files that are there at the start may come from a backup, so only their modification time counts
    const changedAt = (this.#scanned && !hasSameData ? await folder.changeTimeOf(name) : undefined) ?? file.time
    // copying an old file over a newer one is a later change
    const time = known && file.time <= known.time ? Math.max(known.time + 1, changedAt) : file.time
    if (time !== file.time) await folder.touch(name, time)
    const { mode, ...record } = recordOf({ ...file, time }, known)
    // a mode that only comes from the umask of this process does not travel
    await this.#publish(name, { ...record, ...permissionsOf({ mode: before && hasSameMode ? known?.mode : mode }) })
    this.#permissions.set(name, permissionsOf(file) as Permissions)
    if (changedAt > time) this.#movedAt.set(name, changedAt)
    if (time === file.time) return true
    this.queue.add(name)
    return false
  }

  /**
   * Writes the newest version of other peers to disk if it is newer than the local one. Resolves to false if the file
   * on disk has changed since it was read, or has just received another time. It then stays.
   */
  async #applyRemoteChange(name: string, file: FileOnDisk | undefined, folder: Folder): Promise<boolean> {
    const known = this.#versions.get(name)
    const record = this.#newestRemote(name, known)
    if (!record) return true
    const version = versionOf(record)
    if (!isNewer(version, known)) return true
    const movedAt = this.#movedAt.get(name)
    if (file && known && movedAt !== undefined && movedAt > record.time) {
      // the local change is the later one; only such a conflict costs the file its modification time
      await folder.touch(name, movedAt)
      await this.#publish(name, { data: file.data, time: movedAt, ...permissionsOf(known) })
      return false
    }
    const readTime = file?.time
    const expected = { time: readTime }
    if ('deleted' in record) {
      const isRemoved = readTime !== undefined
      if (isRemoved && !(await folder.remove(name, expected))) return false
      this.retryBlocked()
      await this.#remember(name, version)
      if (isRemoved) this.emit('removed', name)
      return true
    }
    const { executable = known?.executable } = record
    // an unchanged mode leaves that of the file on disk
    const mode = readTime === undefined || record.mode !== known?.mode ? record.mode : undefined
    if (!known && readTime === undefined) this.#reportIfRestored(name)
    const isNew = known?.hash !== version.hash
    if (!isNew) await folder.touch(name, record.time)
    const permissions = isNew
      ? await folder.write(name, record.data, record.time, { executable, mode, expected })
      : await folder.setPermissions(name, { executable, mode })
    if (!permissions) return false
    this.#permissions.set(name, permissions)
    await this.#remember(name, { ...version, ...permissionsOf({ executable, mode: record.mode ?? known?.mode }) })
    // a new subfolder is not watched yet, so a deletion right now would go unnoticed
    this.#watch?.expect(name)
    if (isNew) this.emit('written', name, record.data.length)
    return true
  }

  /** The newest record of other peers. An ended peer cannot undo a rollback with a version that this folder had. */
  #newestRemote(name: string, known: FileVersion | undefined): FileRecord | undefined {
    const record = this.newestOf(this.peer.allPeers(), name)
    const { latest = -Infinity } = this.#ledger?.entries.get(name) ?? {}
    const isRolledBack = record && known && known.time < record.time && record.time <= latest
    return isRolledBack ? this.newestOf(this.peer.livePeers(), name) : record
  }

  /** Makes exactly one live peer share the local version. Withdraws any other version that this peer shares. */
  async #chooseSharer(name: string, folder: Folder): Promise<void> {
    const version = this.#versions.get(name)
    const hasWaited = this.#orphans.get(name)
    this.#orphans.delete(name)
    if (!version) return
    if (version.hash === '' && this.#forgetsAt(version) <= Date.now()) {
      // the deletion must outlast the older version of an ended peer
      if (this.newestOf(this.peer.deadPeers(), name)) return
      await this.#remember(name, undefined)
      return this.#withdraw(name)
    }
    const live = this.peer.livePeers()
    const syncs = (peer: string): boolean => this.peer.getRemote(peer, this.syncMark) !== undefined
    const hasClosed = (peer: string): boolean => this.hasSynced(peer) && !syncs(peer)
    const sharers = live.filter((peer) => !hasClosed(peer) && isVersion(this.remote(peer, name), version))
    const shared = this.#shared.get(name)
    const isOurs = shared !== undefined && !isNewer(shared, version) && !isNewer(version, shared)
    if (isOurs ? sharers.some((peer) => peer < this.peer.name) : shared !== undefined) this.#withdraw(name)
    if (isOurs || sharers.length > 0 || this.closed) return
    const rank = live.filter((peer) => peer < this.peer.name && syncs(peer)).length
    if (rank > 0 && !hasWaited) return this.#awaitTakeOver(name, rank)
    if (version.hash === '') return this.#publish(name, { deleted: true, time: version.time })
    const file = await folder.read(name)
    if (!file || hashOf(file.data) !== version.hash) return
    await this.#publish(name, { data: file.data, time: version.time, ...permissionsOf(version) })
  }

  #awaitTakeOver(name: string, rank: number): void {
    this.#orphans.set(name, false)
    this.#cancelTakeOver ??= systemClock.after(rank * takeOverMs, () => {
      this.#cancelTakeOver = undefined
      for (const orphan of this.#orphans.keys()) {
        this.#orphans.set(orphan, true)
        this.queue.add(taskPrefix + orphan)
      }
    })
  }

  async #publish(name: string, record: FileRecord): Promise<void> {
    const version = versionOf(record)
    const isDeleted = 'deleted' in record
    // stored first, so the next start shares a deletion that a stop or a kill has cut off
    await this.#store(name, version)
    await this.share(name, record, isDeleted ? this.#forgetsAt(version) : undefined)
    await this.#remember(name, version)
    this.#shared.set(name, { ...version, at: systemClock.now() })
    if (isDeleted) this.emit('withdrawn', name)
    else this.emit('shared', name, record.data.length)
  }

  /** Sets the known version of a file, or forgets it. */
  async #remember(name: string, version: FileVersion | undefined): Promise<void> {
    if (version) this.#versions.set(name, version)
    else this.#versions.delete(name)
    this.#deletedAt.delete(name)
    this.#movedAt.delete(name)
    if (version?.hash === '') this.#permissions.delete(name)
    await this.#store(name, version)
  }

  async #store(name: string, version: FileVersion | undefined): Promise<void> {
    if (!version) return this.#ledger?.set(name, undefined)
    const before = this.#ledger?.entries.get(name)
    const { hash, time } = version
    const entry: Entry = hash === '' ? { deletedAt: time } : { latest: Math.max(time, before?.latest ?? time) }
    if (entry.deletedAt !== before?.deletedAt || entry.latest !== before?.latest) await this.#ledger?.set(name, entry)
  }

  /** Reports a file that comes back although it was in this folder, and was not seen being deleted. */
  #reportIfRestored(name: string): void {
    const entry = this.#ledger?.entries.get(name)
    if (!entry || entry.deletedAt !== undefined) return
    const reason = 'it vanished while the folder was not synced; delete it again to delete it everywhere'
    this.report(new TelepathineError('ERR_STOPPED', `${JSON.stringify(name)} is restored: ${reason}`))
  }

  #withdraw(name: string): void {
    if (!this.#shared.has(name)) return
    this.unshare(name)
    this.#shared.delete(name)
  }

  /** Time at which a deletion is forgotten, unix ms. */
  #forgetsAt(version: FileVersion): number {
    return version.time + this.#config.rememberDeletedMS
  }
}
