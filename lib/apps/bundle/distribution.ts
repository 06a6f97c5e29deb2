import { open } from 'node:fs/promises'
import { sleep } from '../../common/async/wait.js'
import { shuffle } from '../../common/pure/random.js'
import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { systemRandom } from '../../host/entropy.js'
import type { Dispatcher, Withdraw } from '../../work/index.js'
import { type Manifest, manifestHash, type SignedManifest } from './manifest.js'
import type { StoredVersion, ArchiveReceiver, VersionStore } from './version-store.js'

const log = createDebug('telepathine:apps')

/** The service through which app hosts download from each other. Every app host serves it. */
export const distributionService = 'telepathine.apps'

/** Chunks are large, because each must arrive before the next is sent, which takes long on a busy machine. */
const chunkBytes = 2 << 20
/**
 * Copies of an archive that a peer sends before it pauses. Each receiver sends as many, so n peers have the archive
 * after log₃ n rounds. The sender decides: receivers on a busy machine would ask the first peer for more copies.
 */
const maxCopiesPerRound = 2
/**
 * Shortest pause after the last copy; it lasts twice as long as that copy if that is more. In this time the receivers
 * unpack the archive and publish that they have it. Afterwards the peer sends again, for peers that joined late.
 */
const minCooldownMs = 10_000
const retryDelayMs = 100
/** Time limit for the next chunk. */
const chunkTimeoutMs = 10_000

type DownloadRequest =
  | { readonly what: 'manifest'; readonly hash: string }
  | { readonly what: 'archive'; readonly sha256: string; readonly from: number }

/** Copies of one archive that were sent since the last pause. */
interface UploadRound {
  active: number
  sent: number
  cooldownUntil: number
}

/** This peer does not send at present. The receiver asks another one, or asks again later. */
class SourceBusyError extends Error {
  readonly code = 'E_LATER'
}

/** Sends stored versions to other app hosts, and downloads missing ones from them. */
export class AppDistributor {
  readonly #work: Dispatcher
  readonly #store: VersionStore
  readonly #clock: Clock
  readonly #random = systemRandom()
  /** By the hash of the archive. Bounded by the number of signed versions. */
  readonly #uploadRounds = new Map<string, UploadRound>()
  readonly #cooldownMs: number
  #withdraw: Withdraw | undefined
  #sentBytes = 0

  constructor(work: Dispatcher, store: VersionStore, clock: Clock, cooldownMs = minCooldownMs) {
    this.#clock = clock
    this.#work = work
    this.#store = store
    this.#cooldownMs = cooldownMs
  }

  /** Starts to serve other app hosts. */
  open(): void {
    const limits = { concurrency: 64, queue: 256 }
    this.#withdraw ??= this.#work.serve(
      distributionService,
      (request: DownloadRequest) => this.#respond(request),
      limits,
    )
  }

  /** Stops to serve other app hosts. */
  async close(): Promise<void> {
    await this.#withdraw?.({ grace: 0 })
  }

  /** Names of all peers that host apps, including this one. */
  hosts(): string[] {
    return this.#work.workers(distributionService).map(({ peer }) => peer)
  }

  /**
   * Returns a version. If it is missing, downloads and verifies the manifest, then the archive.
   *
   * @param holders returns the peers that have the version at present
   * @param lowest as for {@link Store.verify}
   * @throws TelepathineError (by rejection) `ERR_DENIED` if the version is refused; the signal's reason
   */
  async get(
    hash: string,
    holders: () => readonly string[],
    signal: AbortSignal,
    lowest?: number,
  ): Promise<StoredVersion> {
    let stored = this.#store.find(hash)
    while (!stored) {
      stored = await this.manifest(hash, holders(), lowest, signal)
      if (!stored) await this.#waitBeforeRetry(signal)
    }
    await this.getArchive(stored.manifest, holders, signal)
    return stored
  }

  /** Downloads an archive if it is missing. Rejects as {@link Distribution.get} does. */
  async getArchive(manifest: Manifest, holders: () => readonly string[], signal: AbortSignal): Promise<void> {
    if (await this.#store.has(manifest.sha256)) return
    try {
      await this.#downloadFromMany(manifest, holders, signal)
    } catch (error) {
      if (!isDenied(error)) throw error
      log('download from several peers failed verification: %s', error.message)
      await this.#downloadFromOne(manifest, holders, error, signal)
    }
  }

  /** Asks each peer once for a manifest; undefined if none sends it. Rejects as {@link Distribution.get} does. */
  async manifest(
    hash: string,
    peers: readonly string[],
    lowest: number | undefined,
    signal: AbortSignal,
  ): Promise<StoredVersion | undefined> {
    for (const peer of shuffle(this.#random, [...peers])) {
      const signed = await this.#request<SignedManifest>(peer, { what: 'manifest', hash }, signal)
      // a wrong manifest is skipped: its sender must not be able to refuse the right one
      if (isSignedManifest(signed) && manifestHash(signed) === hash) return this.#store.verify(signed, lowest)
    }
    return undefined
  }

  async #request<T>(peer: string, request: DownloadRequest, signal: AbortSignal): Promise<T | undefined> {
    try {
      return await this.#work.request<T>(distributionService, request, {
        target: peer,
        signal,
        timeout: chunkTimeoutMs,
      })
    } catch (error) {
      if (signal.aborted) throw error
      log('download from %s failed: %s', peer, (error as Error).message)
      return undefined
    }
  }

  /** Downloads an archive from any peers that have it. Each continues where the one before stopped. */
  async #downloadFromMany(manifest: Manifest, holders: () => readonly string[], signal: AbortSignal): Promise<void> {
    await using receiver = await this.#store.receive(manifest)
    while (receiver.bytes < manifest.bytes) {
      const before = receiver.bytes
      for (const peer of shuffle(this.#random, [...holders()])) {
        if (receiver.bytes < manifest.bytes) await this.#downloadRemainder(peer, manifest.sha256, receiver, signal)
      }
      if (receiver.bytes === before) await this.#waitBeforeRetry(signal)
    }
    await receiver.finish()
  }

  /**
   * Downloads the whole archive from one peer at a time. If an archive from several peers fails its checksum, the bad
   * sender is unknown. This way it is found and skipped.
   */
  async #downloadFromOne(
    manifest: Manifest,
    holders: () => readonly string[],
    reason: TelepathineError,
    signal: AbortSignal,
  ): Promise<void> {
    const badPeers = new Set<string>()
    for (let last = reason; ;) {
      const left = shuffle(this.#random, [...holders()]).filter((peer) => !badPeers.has(peer))
      if (left.length === 0) throw last
      for (const peer of left) {
        try {
          if (await this.#downloadEntireArchive(peer, manifest, signal)) return
        } catch (error) {
          if (!isDenied(error)) throw error
          log('%s: %s', peer, error.message)
          badPeers.add(peer)
          last = error
        }
      }
      await this.#waitBeforeRetry(signal)
    }
  }

  /** Downloads the whole archive from a peer. Returns false if the peer does not send all of it at present. */
  async #downloadEntireArchive(peer: string, manifest: Manifest, signal: AbortSignal): Promise<boolean> {
    await using receiver = await this.#store.receive(manifest)
    await this.#downloadRemainder(peer, manifest.sha256, receiver, signal)
    const isComplete = receiver.bytes === manifest.bytes
    if (isComplete) await receiver.finish()
    return isComplete
  }

  /** Downloads from a peer, starting after the bytes that the receiver has. */
  async #downloadRemainder(peer: string, sha256: string, to: ArchiveReceiver, signal: AbortSignal): Promise<void> {
    const request: DownloadRequest = { what: 'archive', sha256, from: to.bytes }
    const stalled = new AbortController()
    const watch = (): (() => void) => this.#clock.after(chunkTimeoutMs, () => stalled.abort())
    let cancel = watch()
    try {
      const either = AbortSignal.any([signal, stalled.signal])
      const options = { target: peer, signal: either }
      for await (const chunk of this.#work.stream<Uint8Array>(distributionService, request, options)) {
        if (!(chunk instanceof Uint8Array)) throw new Error('a chunk must be bytes')
        await to.write(chunk)
        cancel()
        cancel = watch()
      }
    } catch (error) {
      if (signal.aborted) throw error
      if (isDenied(error) && to.isTooLong) throw error
      log('%s failed to send %s: %s', peer, sha256, (error as Error).message)
    } finally {
      cancel()
    }
  }

  /** Bytes of archives sent to other peers. */
  get sentBytes(): number {
    return this.#sentBytes
  }

  #respond(request: DownloadRequest): unknown {
    if (request.what === 'manifest') {
      const stored = this.#store.find(request.hash)
      if (stored) return stored.signed
    } else if (request.what === 'archive') {
      const stored = this.#store.all.find(({ manifest }) => manifest.sha256 === request.sha256)
      if (stored && Number.isSafeInteger(request.from)) return this.#send(stored.manifest, request.from)
    }
    throw new SourceBusyError('this peer does not have the archive')
  }

  async *#send({ sha256, bytes }: Manifest, from: number): AsyncGenerator<Uint8Array> {
    const round = this.#uploadRounds.get(sha256) ?? { active: 0, sent: 0, cooldownUntil: 0 }
    this.#uploadRounds.set(sha256, round)
    const startedAt = this.#clock.now()
    if (round.active === 0 && startedAt >= round.cooldownUntil) round.sent = 0
    if (round.sent >= maxCopiesPerRound) throw new SourceBusyError('other peers also have the archive')
    round.active++
    round.sent++
    log('sending %s from byte %d: copy %d, %d at a time', sha256, from, round.sent, round.active)
    let isComplete = false
    try {
      const file = await open(this.#store.archivePath(sha256), 'r')
      // the handles of Yarn's Plug'n'Play are not disposable
      await using _ = { [Symbol.asyncDispose]: () => file.close() }
      for (let at = from; at < bytes;) {
        const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(chunkBytes), 0, chunkBytes, at)
        if (bytesRead === 0) return
        at += bytesRead
        this.#sentBytes += bytesRead
        yield buffer.subarray(0, bytesRead)
      }
      isComplete = true
    } finally {
      round.active--
      // an interrupted copy does not count, because its receiver asks again
      if (!isComplete) round.sent--
      const now = this.#clock.now()
      round.cooldownUntil = now + Math.max(this.#cooldownMs, 2 * (now - startedAt))
    }
  }

  async #waitBeforeRetry(signal: AbortSignal): Promise<void> {
    await sleep(this.#clock, retryDelayMs, signal)
    signal.throwIfAborted()
  }
}

function isSignedManifest(value: unknown): value is SignedManifest {
  return typeof value === 'object' && value !== null && typeof (value as { text?: unknown }).text === 'string'
}

function isDenied(error: unknown): error is TelepathineError {
  return error instanceof TelepathineError && error.code === 'ERR_DENIED'
}
