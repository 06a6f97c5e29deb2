import { readFile } from 'node:fs/promises'
import { type Clock, systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { checkFormat, currentFormat, StoredFile } from '../../common/disk/stored.js'
import { isAppName } from '../bundle/spec.js'
import { isNewerCommand, parseVersions, parseDesiredState, type VersionRef, type Want } from './app-state.js'
import { warnUnhandledError } from '../../common/warnings.js'

const log = createDebug('telepathine:apps')

/** Further apps are ignored, so that made-up names cannot fill the memory. */
const maxAppCount = 10_000
/** The last version that ran, and the one before it for a rollback. */
const maxRunHistory = 2

/** The latest order for an app. */
export interface StoredCommand {
  readonly want: Want
  /**
   * Whether the app has run for this order. If so, a restart of the cluster skips the try on a first peer: a single
   * broken peer could otherwise keep the app down everywhere.
   */
  readonly isProven: boolean
  /** The last versions that have run, for any order, the highest first. Earlier releases ignore this field. */
  readonly ran: readonly VersionRef[]
}

/**
 * The latest order for each app, kept in a file. Shared state is lost when all peers are down at once; the file is not.
 * A damaged file counts as empty.
 *
 * The file is a list whose first entry names the format. Earlier releases skip that entry, because it has no app.
 */
export class CommandStore {
  readonly #path: string
  readonly #file: StoredFile
  readonly #commands = new Map<string, StoredCommand>()
  /** The file must not be overwritten before it has been read. */
  #isLoaded = false

  constructor(path: string, clock: Clock = systemClock) {
    this.#path = path
    const text = (): string => {
      return JSON.stringify([
        currentFormat('orders'),
        ...Array.from(this.#commands, ([app, order]) => ({ app, ...order })),
      ])
    }
    const onError = (error: Error): void => warnUnhandledError(error)
    this.#file = new StoredFile({ kind: 'orders', path, text, clock, onError, isShared: true })
  }

  /**
   * Reads the file.
   *
   * @throws TelepathineError `ERR_OPTION` (by rejection) for a file of a later release
   */
  async load(now: number): Promise<void> {
    const entries = await this.#read()
    checkFormat('orders', this.#path, entries[0])
    const hasUnsavedCommands = this.#commands.size > 0
    for (const each of entries) {
      const { app, want, isProven, ran } = (each ?? {}) as Partial<Record<'app' | keyof StoredCommand, unknown>>
      const read = parseDesiredState(want, now)
      if (!isAppName(app) || !read) continue
      const known = this.#commands.get(app)
      const latest = known && !isNewerCommand(read, known.want) ? known : { want: read, isProven: isProven === true }
      // the file of an earlier release has no list
      const proven = isProven === true ? [{ hash: read.hash, version: read.version ?? 0 }] : []
      this.#commands.set(app, { ...latest, ran: parseVersions(ran ?? proven).slice(0, maxRunHistory) })
    }
    this.#isLoaded = true
    if (hasUnsavedCommands) this.#save()
  }

  #save(): void {
    if (this.#isLoaded) void this.#file.flush()
  }

  async #read(): Promise<readonly unknown[]> {
    try {
      const content: unknown = JSON.parse(await readFile(this.#path, 'utf8'))
      if (Array.isArray(content)) return content
      log('%s is not a list', this.#path)
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') log('%s cannot be used: %s', this.#path, error)
    }
    return []
  }

  /** Orders by app. */
  get all(): ReadonlyMap<string, StoredCommand> {
    return this.#commands
  }

  /** Stores an order if it is later than the known one; returns whether it did. */
  setIfNewer(app: string, want: Want): boolean {
    const known = this.#commands.get(app)
    if (!isNewerCommand(want, known?.want) || (!known && this.#commands.size >= maxAppCount)) return false
    this.#commands.set(app, { want, isProven: false, ran: known?.ran ?? [] })
    this.#save()
    return true
  }

  /** Records that the app has run for this order. */
  markProven(app: string, order: string): void {
    const known = this.#commands.get(app)
    if (!known || known.isProven || known.want.order !== order) return
    this.#commands.set(app, { ...known, isProven: true })
    this.#save()
  }

  /** Records that a version of an app has run. */
  recordRun(app: string, name: VersionRef): void {
    const known = this.#commands.get(app)
    if (!known || known.ran.some(({ version }) => version === name.version)) return
    const ran = [name, ...known.ran].sort((a, b) => b.version - a.version).slice(0, maxRunHistory)
    if (!ran.includes(name)) return
    this.#commands.set(app, { ...known, ran })
    this.#save()
  }

  /** Whether an order names the version with this manifest, or it is among the last that ran. */
  needs(hash: string): boolean {
    return [...this.#commands.values()].some(({ want, ran }) => [want, ...ran].some((name) => name.hash === hash))
  }

  /** Resolves after the last write. A failed write is no longer repeated. */
  close(): Promise<void> {
    return this.#file.close()
  }
}
