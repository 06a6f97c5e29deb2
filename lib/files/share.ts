import { EventEmitter } from 'node:events'
import { outsideRequest } from '../common/async/context.js'
import { systemClock } from '../common/time/clock.js'
import { createDebug } from '../common/debug.js'
import { TelepathineError } from '../common/errors.js'
import { claimPrefix, type FolderUse } from './prefixes.js'
import type { Trash } from './trash.js'
import { NameQueue } from './queue.js'
import { newest, toRecord, type FileRecord } from './record.js'
import type { Telepathine } from '../telepathine.js'
import { warnUnheard } from '../common/warnings.js'
import type { Watch } from './watch.js'
import { portOf } from '../peer/port.js'

const debug = createDebug('telepathine:files')

/** Begins the entries of the queue that are not files. No valid name contains it. */
export const taskPrefix = '\0'

/** Pause before failed files are tried again. It doubles while some still fail. */
const retryMs = { first: 1_000, last: 300_000 }
/** Time that `close` waits for an overloaded peer. */
const overloadMs = 5_000

/** Events of {@link FileInput}, {@link FileOutput} and {@link FileSync} with their arguments. */
export interface FileEvents {
  /** A file of this folder was shared with other peers. */
  shared: [name: string, bytes: number]
  /** This peer no longer shares a file. */
  withdrawn: [name: string]
  /** A file of another peer was written to this folder. */
  written: [name: string, bytes: number]
  /** A file was removed from this folder because other peers deleted it. */
  removed: [name: string]
  /**
   * A file was left out: `ERR_TOO_LARGE`, `ERR_KEY` for an invalid name, `ERR_DENIED` if something is in the way,
   * `ERR_BUSY` if it keeps changing, `ERR_STOPPED` if a change was lost to a stop, or a code of the system.
   * After a conflict or an undone restore, `ERR_DENIED` has the `path` of the losing contents.
   * Other files are not affected. Without a listener the error becomes a process warning.
   */
  error: [error: Error]
}

/** Common base of {@link FileInput}, {@link FileOutput} and {@link FileSync}. */
export abstract class FileShare extends EventEmitter<FileEvents> {
  /** The peer that shares the files. */
  protected readonly peer: Telepathine
  /** Prefix of the keys of files. */
  protected readonly keyPrefix: string
  /** @internal Files to update. */
  protected readonly queue = new NameQueue(
    (name) => this.#attempt(name),
    (name) => this.mayOverlap(name),
  )
  /** @internal The trash of a receiver, once it is open. */
  protected trash: Trash | undefined
  /** Files that could not be updated because the peer was stopped. They are updated when it starts again. */
  readonly #missed = new Set<string>()
  /** The error code of each file whose last update failed. */
  readonly #failed = new Map<string, string | undefined>()
  /** Failed files that wait in the queue for another attempt. The same error is not reported again. */
  readonly #retried = new Set<string>()
  /** Failed files for which something was in the way. */
  readonly #blocked = new Set<string>()
  #retryMs = retryMs.first
  #cancelRetry: (() => void) | undefined
  /** Peers that have had the mark of a {@link FileSync}, until they are forgotten. */
  readonly #syncing = new Set<string>()
  /** Whether `close` has waited in vain for the peer to drain. */
  #hasGivenUp = false
  #draining: Promise<void> | undefined
  #hasOpened = false
  #opening: Promise<void> | undefined
  #closing: Promise<void> | undefined
  readonly #undo = new Set<() => void>()

  constructor(peer: Telepathine, keyPrefix: string) {
    super()
    this.peer = peer
    this.keyPrefix = keyPrefix
    for (const prefix of [keyPrefix, this.syncMark]) portOf(peer).ownKeys(prefix)
  }

  /**
   * Resolves once the peer is bound and the existing files have been handled, except those that are being written.
   * Rejects if the path cannot be watched or written.
   */
  async ready(): Promise<this> {
    await this.#opening
    return this
  }

  /**
   * Shares the changes up to now, writes the files that have arrived, and stops. Await it before the peer stops. The
   * files stay on disk. Those of a {@link FileInput} also stay shared; those of a {@link FileSync} are shared by the
   * other peers that sync.
   */
  close(): Promise<void> {
    if (!this.#closing) this.watch?.mark()
    this.#closing ??= this.#close()
    return this.#closing
  }

  /** Calls {@link FileShare.close}, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  /** Whether {@link close} was called. */
  get closed(): boolean {
    return this.#closing !== undefined
  }

  /** Opens the resources and handles the existing files. */
  protected abstract open(): Promise<void>
  /** Updates one file. After an error it is called again later. */
  protected abstract update(name: string): Promise<void>

  /** @internal Whether the update of a file may run beside those of other files. */
  protected mayOverlap(_name: string): boolean {
    return false
  }

  /** Called after the last update, even if {@link open} has failed. */
  protected finish(): void {}

  /** @internal The watch of the folder, once it is open. */
  protected get watch(): Watch | undefined {
    return undefined
  }

  /** Key that marks peers that sync. It does not belong to a file. */
  protected get syncMark(): string {
    return `sync:${this.keyPrefix}`
  }

  /** Must be the last call in the constructor of a subclass. */
  protected begin(): void {
    this.atClose(portOf(this.peer).stops.add({ handOver: () => this.close() }))
    this.#opening = outsideRequest(() => this.#open())
    this.#opening.catch((error: unknown) => this.report(error))
  }

  /** @internal Warns if another folder of the peer has the same keys. Call it before any file is handled. */
  protected claim(use: FolderUse): void {
    this.atClose(claimPrefix(portOf(this.peer), use, this.keyPrefix))
  }

  /** Listens to the peer until closed. */
  protected listen(event: string, handler: (...values: never[]) => void): void {
    const listener = handler as (...values: unknown[]) => void
    this.peer.on(event, listener)
    this.atClose(() => this.peer.off(event, listener))
  }

  /** Calls a function when {@link close} begins. */
  protected atClose(undo: () => void): void {
    this.#undo.add(undo)
  }

  /** Calls the handler for each present and future change of another peer's files. */
  protected listenForFiles(handler: (name: string, peer: string) => void): void {
    const handle = (peer: string, key: string) => {
      if (key === this.syncMark) this.#syncing.add(peer)
      else if (key.startsWith(this.keyPrefix)) handler(key.slice(this.keyPrefix.length), peer)
    }
    for (const event of ['set', 'delete', 'key:expired']) this.listen(event, handle)
    this.listen('peer:forgotten', (peer: string) => this.#syncing.delete(peer))
    for (const peer of this.peer.allPeers()) {
      for (const key of this.peer.getRemoteKeys(peer)) handle(peer, key)
    }
  }

  /** Whether a peer syncs or has synced. */
  protected hasSynced(peer: string): boolean {
    return this.#syncing.has(peer)
  }

  /** The names that another peer shares. */
  protected namesOf(peer: string): string[] {
    const { keyPrefix } = this
    return this.peer
      .getRemoteKeys(peer)
      .flatMap((key) => (key.startsWith(keyPrefix) ? key.slice(keyPrefix.length) : []))
  }

  /** The record that another peer shares under a name. */
  protected remote(peer: string, name: string): FileRecord | undefined {
    return toRecord(this.peer.getRemote(peer, this.keyPrefix + name))
  }

  /** The newest record of a file among some peers; undefined if none shares it. */
  protected newestOf(peers: readonly string[], name: string): FileRecord | undefined {
    return newest(peers.map((peer) => this.remote(peer, name)).filter((record) => record !== undefined))
  }

  /** Publishes a record. Resolves when the peer can accept the next one. */
  protected async share(name: string, record: FileRecord, expiresAt?: number): Promise<void> {
    for (;;) {
      try {
        if (!this.peer.set(this.keyPrefix + name, record, expiresAt) && !this.closed) await this.#drained()
        return
      } catch (error) {
        const isOverload = error instanceof TelepathineError && error.code === 'ERR_OVERLOAD'
        if (!isOverload || this.#hasGivenUp) throw error
        await this.#drained()
      }
    }
  }

  /** Deletes a key of this peer. */
  protected unshare(name: string): void {
    this.peer.delete(this.keyPrefix + name)
  }

  /** Reports an error. */
  protected report(error: unknown): void {
    const known = error instanceof Error ? error : new Error(String(error))
    debug('%s', known.message)
    if (this.listenerCount('error') > 0) this.emit('error', known)
    else warnUnheard(known, portOf(this.peer).reporter)
  }

  /** Schedules the files for which something was in the way. Call it after a removal. */
  protected retryBlocked(): void {
    for (const name of this.#blocked) this.#retry(name)
    this.#blocked.clear()
  }

  async #attempt(name: string): Promise<void> {
    const isRetry = this.#retried.delete(name)
    try {
      await this.update(name)
      this.#failed.delete(name)
      this.#blocked.delete(name)
      if (this.#failed.size === 0) this.#retryMs = retryMs.first
    } catch (error) {
      if (isStopped(error)) return void this.#missed.add(name)
      const { code } = (error ?? {}) as NodeJS.ErrnoException
      const isKnown = isRetry && this.#failed.get(name) === code
      if (code !== 'ERR_KEY') this.#retryLater(name, code)
      if (!isKnown) this.report(error)
    }
  }

  #retryLater(name: string, code: string | undefined): void {
    this.#failed.set(name, code)
    if (code === 'ERR_DENIED') this.#blocked.add(name)
    this.#cancelRetry ??= systemClock.after(this.#retryMs, () => {
      this.#cancelRetry = undefined
      this.#retryMs = Math.min(2 * this.#retryMs, retryMs.last)
      for (const failed of this.#failed.keys()) this.#retry(failed)
    })
  }

  #retry(name: string): void {
    if (!this.queue.has(name)) this.#retried.add(name)
    this.queue.add(name)
  }

  /** Resolves when the peer has drained its buffers or is stopped, when `close` begins, or when that gives up. */
  #drained(): Promise<void> {
    return (this.#draining ??= new Promise((resolve) => {
      const done = () => {
        this.#draining = undefined
        this.peer.off('drain', done)
        this.peer.off('stop', done)
        this.#undo.delete(done)
        clearTimeout(timer)
        resolve()
      }
      const giveUp = () => {
        this.#hasGivenUp = true
        done()
      }
      const timer = this.closed ? setTimeout(giveUp, overloadMs) : undefined
      this.peer.on('drain', done)
      this.peer.on('stop', done)
      if (!this.closed) this.atClose(done)
    }))
  }

  async #open(): Promise<void> {
    await this.peer.ready()
    if (this.closed) return
    this.#hasOpened = true
    this.listen('start', () => {
      for (const name of this.#missed) this.queue.add(name)
      this.#missed.clear()
    })
    await this.open()
  }

  async #close(): Promise<void> {
    // `closed` must be true before the listeners are removed
    await Promise.resolve()
    this.#removeListeners()
    // a peer that was never started has nothing to share
    if (this.#hasOpened) await this.#opening?.catch(() => undefined)
    // the opening may have added listeners
    this.#removeListeners()
    await this.watch?.close()
    await this.queue.close()
    this.#cancelRetry?.()
    await this.trash?.close()
    this.finish()
    const [first, ...others] = [...this.#missed].filter((name) => !name.startsWith(taskPrefix))
    if (first === undefined) return
    const what = `${JSON.stringify(first)}${others.length > 0 ? ` and ${others.length} more files` : ''}`
    const remedy = 'await close() before the peer stops'
    portOf(this.peer).reporter.report({
      code: 'ERR_STOPPED',
      subject: this.keyPrefix,
      cause: `the last change of ${what} was not shared`,
      remedy,
      lost: 'files',
      count: others.length + 1,
      isHeard: true,
    })
    this.report(new TelepathineError('ERR_STOPPED', `the last change of ${what} was not shared: ${remedy}`))
  }

  #removeListeners(): void {
    for (const undo of this.#undo) undo()
    this.#undo.clear()
  }
}

/** Whether an error says that the peer is stopped. */
export function isStopped(error: unknown): boolean {
  return error instanceof TelepathineError && error.code === 'ERR_STOPPED'
}
