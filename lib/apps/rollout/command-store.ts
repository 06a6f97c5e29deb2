import { readFile } from 'node:fs/promises'
import { type Clock, systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { checkFormat, currentFormat, StoredFile } from '../../common/disk/stored.js'
import { isAppName } from '../bundle/spec.js'
import { isNewerCommand, parseVersions, parseDesiredState, type VersionRef, type Want } from './app-state.js'
import { warnUnhandledError } from '../../common/warnings.js'

const log = createDebug('telepathine:apps')

/**
 * Maximum number of apps. Commands for additional apps are ignored, so that arbitrary app names can't exhaust memory.
 */
const maxAppCount = 10_000
/**
 * The number of versions in each app's run history: the highest version that has run, plus the next highest for a
 * rollback.
 */
const maxRunHistory = 2

/** The latest start or stop command for an app. */
export interface StoredCommand {
  readonly want: Want
  /**
   * Whether the app has started successfully for this command. If so, the canary step of the rollout is skipped after a
   * cluster restart, because a single broken canary peer could otherwise keep the app down everywhere.
   */
  readonly isProven: boolean
  /**
   * The highest versions of the app that have run, in descending order. This history is kept when the command changes.
   */
  readonly ran: readonly VersionRef[]
}

/**
 * Persists the latest command for each app in a file, because shared state is lost if all peers are down at the same
 * time. A corrupt file is treated as empty.
 *
 * The file contains an array whose first entry identifies the format.
 */
export class CommandStore {
  readonly #path: string
  readonly #file: StoredFile
  readonly #commands = new Map<string, StoredCommand>()
  /** Whether the file has been read. Until then, it must not be overwritten. */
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
   * Loads the commands from the file.
   *
   * @throws Rejects with `ERR_OPTION` if a later release wrote the file.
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
      // A stored command may lack the `ran` list. If so, use the command's own version if it has started successfully.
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

  /** All commands, keyed by app name. */
  get all(): ReadonlyMap<string, StoredCommand> {
    return this.#commands
  }

  /** Stores a command if it is newer than the known one. Returns whether it was stored. */
  setIfNewer(app: string, want: Want): boolean {
    const known = this.#commands.get(app)
    if (!isNewerCommand(want, known?.want) || (!known && this.#commands.size >= maxAppCount)) return false
    this.#commands.set(app, { want, isProven: false, ran: known?.ran ?? [] })
    this.#save()
    return true
  }

  /** Records that the app has started successfully for the given command. */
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

  /**
   * Whether the version with this manifest hash must be kept, because a command requests it or it is in an app's run
   * history.
   */
  needs(hash: string): boolean {
    return [...this.#commands.values()].some(({ want, ran }) => [want, ...ran].some((name) => name.hash === hash))
  }

  /** Resolves once the last write has finished. Failed writes are no longer retried. */
  close(): Promise<void> {
    return this.#file.close()
  }
}
