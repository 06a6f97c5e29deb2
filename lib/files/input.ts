import { relative, sep } from 'node:path'
import type { Telepathine } from '../telepathine.js'
import { TelepathineError } from '../common/errors.js'
import { portOf, type PeerPort } from '../peer/port.js'
import { readWhole, usualMode, type FileOnDisk } from './folder.js'
import { modesAbove } from './folder-modes.js'
import { Listed, Listing } from './listing.js'
import { nameFault } from './name.js'
import { absolutePath, fileConfig, type FileConfig, type FileInputOptions } from './options.js'
import { type FileVersion, originOf, recordOf, toRecord, versionOf } from './record.js'
import { FileShare, taskPrefix } from './share.js'
import { Watch } from './watch.js'

/** The task of listing all files. */
const mark = `${taskPrefix}list`

/**
 * Shares a file, or all files of a folder and its subfolders, and their changes.
 *
 * Each file is a key of the peer: `file:` and the path within the folder, with `/` on every system. The value is a
 * {@link SharedFile}. When a file is deleted, its key is deleted.
 *
 * A folder that is empty at the start, or vanishes as a whole, may be a missing volume. It deletes nothing.
 *
 * A link is shared under its own name, if it is the path itself or leads to a file in the folder. Files above
 * `maxFileSize`, and names that some systems do not allow, are left out and reported by an `error` event. The last
 * shared version of such a file stays shared.
 *
 * ```ts
 * const input = new FileInput(peer, 'shared')
 * await input.ready()
 * ```
 */
export class FileInput extends FileShare {
  readonly #path: string
  readonly #config: FileConfig
  readonly #port: PeerPort
  readonly #listing: Listing
  /** Shared version of each file. Bounded by the number of files. */
  readonly #shared = new Map<string, FileVersion>()
  /** Folders that are listed as a whole, because they could not be read. */
  #unreadable: readonly string[] = []
  /** Missing files that count as deleted only once the folder shows a file. Defined while it shows none. */
  #doubted: Set<string> | undefined
  #watch: Watch | undefined

  /**
   * Watches a file or a folder until {@link close}.
   *
   * @throws TelepathineError `ERR_OPTION`
   */
  constructor(peer: Telepathine, path: string, options: FileInputOptions = {}) {
    const config = fileConfig(options, ['keyPrefix', 'maxFileSize', 'settleMS', 'source'])
    super(peer, config.keyPrefix)
    this.#path = absolutePath(path)
    this.#config = config
    this.#port = portOf(peer)
    this.#listing = Listing.of(this.#port, config.keyPrefix, this.#path, config.source)
    this.begin()
  }

  protected async open(): Promise<void> {
    const found = new Set([...this.#listing.entries.keys()].filter((name) => !name.endsWith('/')))
    const watch = await Watch.open(
      this.#path,
      this.#config.settleMS,
      {
        settled: (name) => {
          if (!this.#watch) found.add(name)
          // the mode of a folder travels with its files
          else for (const each of [name, ...this.#watch.filesBelow(name)]) this.queue.add(each)
        },
        failed: (error) => this.report(error),
      },
      true,
    )
    this.#watch = watch
    if (watch.isEmpty) this.#doubt()
    for (const name of [mark, ...found]) this.queue.add(name)
    this.listen('delete', (_: string, key: string) => {
      const name = key.slice(this.keyPrefix.length)
      if (this.#listing.entries.get(name) === Listed.deleted) this.queue.add(name)
    })
    await this.queue.passed()
  }

  /** @internal */
  protected override get watch(): Watch | undefined {
    return this.#watch
  }

  /** Shares the present state of a file. */
  protected async update(name: string): Promise<void> {
    const watch = this.#watch
    if (!watch) return
    if (name === mark) return this.#complete(watch)
    if (this.#unreadable.some((each) => !watch.unreadable.has(each) && !watch.unfollowed.has(each)))
      this.queue.add(mark)
    let file: FileOnDisk | undefined
    try {
      file = await this.#read(name, watch)
    } catch (error) {
      // the file is not deleted, so receivers keep their copies
      this.#list(name, Listed.present)
      throw error
    }
    if (!file) return this.#withdraw(name, watch)
    this.#endDoubt()
    const before = this.#shared.get(name)
    const record = { ...recordOf(file, before, modesAbove(watch.root, name)), origin: this.#listing.origin }
    const version = versionOf(record)
    const isSame = before?.hash === version.hash && before.executable === version.executable
    if (isSame && before.mode === version.mode && before.folders?.join() === version.folders?.join()) return
    this.#list(name, Listed.present)
    if (!watch.confirms(name, file)) return
    await this.share(name, record)
    this.#shared.set(name, version)
    this.emit('shared', name, file.data.length)
  }

  /** Reads a file; undefined if it is missing. */
  async #read(name: string, watch: Watch): Promise<FileOnDisk | undefined> {
    if (watch.unfollowed.has(name)) {
      const reason = 'the link leads to a folder, or to a place that is missing; its copies stay'
      throw new TelepathineError('ERR_DENIED', `${JSON.stringify(name)} is not shared: ${reason}`)
    }
    const path = await watch.locate(name)
    const file = path === undefined ? undefined : await readWhole(path, name, this.#config.maxFileSize)
    const fault = file && nameFault(name)
    if (fault) throw new TelepathineError('ERR_KEY', `${JSON.stringify(name)} is not shared: the name ${fault}`)
    if (!file || path === undefined) return undefined
    const real = relative(watch.root, path).split(sep).join('/')
    return real === name ? file : behindFolders(file, modesAbove(watch.root, real).slice(1))
  }

  /** The folder shows no file, so its copies stay. */
  #doubt(): void {
    this.#doubted = new Set()
    const cause = `${this.#path} shows no file, so nothing is deleted until it has one`
    const hadFiles = [...this.#listing.entries].some(([name, listed]) => listed === Listed.present && name !== '/')
    if (hadFiles) this.report(new TelepathineError('ERR_STOPPED', cause))
    // an input often starts before its first file; a receiver that has copies reports an error
    else this.#port.reporter.report({ code: 'ERR_STOPPED', subject: this.#path, cause, isHeard: true })
  }

  #endDoubt(): void {
    if (!this.#doubted) return
    for (const name of [mark, ...this.#doubted]) this.queue.add(name)
    this.#doubted = undefined
  }

  #withdraw(name: string, watch: Watch): void {
    if (!this.#listing.entries.has(name) || !watch.confirms(name, undefined)) return
    watch.mustBeDeleted(name)
    if (!this.#doubted && watch.isOutOfSight(name) && watch.isEmpty) this.#doubt()
    if (this.#doubted) return void this.#doubted.add(name)
    const key = this.keyPrefix + name
    const isInEnded = this.peer.deadPeers().some((peer) => this.remote(peer, name) !== undefined)
    this.#list(name, isInEnded ? Listed.deleted : undefined)
    this.#shared.delete(name)
    // it may have been the link behind which other files were kept
    this.retryBlocked()
    // another input of this peer may have shared the name since
    if (originOf(toRecord(this.peer.get(key))) !== this.#listing.origin) return
    this.unshare(name)
    this.emit('withdrawn', name)
  }

  #list(name: string, listed: number | undefined): void {
    this.#mustRun()
    this.#listing.set(name, listed)
  }

  /** Lists all files, also those that are not shared yet. */
  #complete(watch: Watch): void {
    this.#mustRun()
    const folders = [...unknownIn(watch), ...(this.#doubted ? [''] : [])].map((folder) => `${folder}/`)
    for (const name of [...watch.existing, ...watch.unfollowed, ...folders]) this.#listing.set(name, Listed.present)
    for (const name of this.#listing.entries.keys()) {
      if (name.endsWith('/') && !folders.includes(name)) this.#listing.set(name, undefined)
    }
    this.#unreadable = unknownIn(watch)
    this.#listing.complete()
  }

  #mustRun(): void {
    if (!this.#port.isRunning) throw new TelepathineError('ERR_STOPPED', `${this.peer.name} is stopped`)
  }
}

/** The names below which files may exist unseen. */
function unknownIn({ unreadable, unfollowed }: Watch): string[] {
  return [...unreadable, ...unfollowed]
}

/** The copy of a link lies outside the folders of its target, so its own mode must keep out the users that they do. */
function behindFolders(file: FileOnDisk, folders: readonly number[]): FileOnDisk {
  const entering = folders.reduce((all, mode) => all & mode, 0o011)
  return entering === 0o011
    ? file
    : { ...file, mode: (file.mode ?? usualMode(file.executable === true)) & (0o700 | (entering * 7)) }
}
