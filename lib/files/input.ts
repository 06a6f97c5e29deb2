import type { Telepathine } from '../telepathine.js'
import { TelepathineError } from '../common/errors.js'
import { portOf, type PeerPort } from '../peer/port.js'
import { readWhole, type FileOnDisk } from './folder.js'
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
        settled: (name) => (this.#watch ? this.queue.add(name) : found.add(name)),
        failed: (error) => this.report(error),
      },
      true,
    )
    this.#watch = watch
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
    if (this.#unreadable.some((folder) => !watch.unreadable.has(folder))) this.queue.add(mark)
    let file: FileOnDisk | undefined
    try {
      file = await this.#read(name, watch)
    } catch (error) {
      // the file is not deleted, so receivers keep their copies
      this.#list(name, Listed.present)
      throw error
    }
    if (!file) return this.#withdraw(name, watch)
    const before = this.#shared.get(name)
    const record = { ...recordOf(file, before), origin: this.#listing.origin }
    const version = versionOf(record)
    const isSame = before?.hash === version.hash && before.executable === version.executable
    if (isSame && before.mode === version.mode) return
    this.#list(name, Listed.present)
    if (!watch.confirms(name, file)) return
    await this.share(name, record)
    this.#shared.set(name, version)
    this.emit('shared', name, file.data.length)
  }

  /** Reads a file; undefined if it is missing. */
  async #read(name: string, watch: Watch): Promise<FileOnDisk | undefined> {
    const path = await watch.locate(name)
    const file = path === undefined ? undefined : await readWhole(path, name, this.#config.maxFileSize)
    const fault = file && nameFault(name)
    if (fault) throw new TelepathineError('ERR_KEY', `${JSON.stringify(name)} is not shared: the name ${fault}`)
    return file
  }

  #withdraw(name: string, watch: Watch): void {
    if (!this.#listing.entries.has(name) || !watch.confirms(name, undefined)) return
    const key = this.keyPrefix + name
    const isInEnded = this.peer.deadPeers().some((peer) => this.remote(peer, name) !== undefined)
    this.#list(name, isInEnded ? Listed.deleted : undefined)
    this.#shared.delete(name)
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
    const folders = Array.from(watch.unreadable, (folder) => `${folder}/`)
    for (const name of [...watch.existing, ...folders]) this.#listing.set(name, Listed.present)
    for (const name of this.#listing.entries.keys()) {
      if (name.endsWith('/') && !folders.includes(name)) this.#listing.set(name, undefined)
    }
    this.#unreadable = [...watch.unreadable]
    this.#listing.complete()
  }

  #mustRun(): void {
    if (!this.#port.isRunning) throw new TelepathineError('ERR_STOPPED', `${this.peer.name} is stopped`)
  }
}
