import { open } from 'node:fs/promises'
import { sleep } from '../../common/async/wait.js'
import { shuffle } from '../../common/pure/random.js'
import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { systemRandom } from '../../host/entropy.js'
import { distributionServiceName } from '../../http/hosted.js'
import type { Dispatcher, Withdraw } from '../../work/index.js'
import { type Manifest, manifestHash, type SignedManifest } from './manifest.js'
import type { StoredVersion, ArchiveReceiver, VersionStore } from './version-store.js'

const log = createDebug('telepathine:apps')

/**
 * The size of each chunk of an archive transfer. Chunks are large because each one must arrive before the next is sent,
 * and a round trip is slow on a busy machine.
 */
const chunkBytes = 2 << 20
/**
 * The number of copies of an archive that a peer uploads before it pauses for a cooldown. Each receiver then uploads
 * the same number, so the archive reaches n peers in O(log n) steps. The sender enforces the limit, because receivers
 * on a busy machine would otherwise keep downloading from the original peer.
 */
const maxUploadsPerCooldown = 2
/**
 * Minimum length of the cooldown, during which a peer stops uploading an archive after sending `maxUploadsPerCooldown`
 * copies. The actual cooldown is twice the duration of the last transfer, if that is longer. The pause gives the
 * receivers time to unpack and advertise the archive. Uploads then resume, so that peers that joined late can still
 * download it.
 */
const minCooldownMs = 10_000
const retryDelayMs = 100
/** Timeout for receiving the next chunk. */
const chunkTimeoutMs = 10_000

type DownloadRequest =
  | { readonly what: 'manifest'; readonly hash: string }
  | { readonly what: 'archive'; readonly sha256: string; readonly from: number }

/** Counts the copies of one archive that have been sent since the last cooldown. */
interface UploadCounter {
  active: number
  sent: number
  cooldownUntil: number
}

/** Thrown when this peer can't send the requested data right now. The receiver tries another peer, or retries later. */
class SourceBusyError extends Error {
  readonly code = 'E_LATER'
}

/** Sends stored versions to other app hosts, and downloads missing ones from them. */
export class AppDistributor {
  readonly #work: Dispatcher
  readonly #store: VersionStore
  readonly #clock: Clock
  readonly #random = systemRandom()
  /** The upload counts for each archive, keyed by archive hash. Bounded by the number of signed versions. */
  readonly #uploadCounters = new Map<string, UploadCounter>()
  readonly #cooldownMs: number
  #withdrawService: Withdraw | undefined
  #sentBytes = 0

  constructor(work: Dispatcher, store: VersionStore, clock: Clock, cooldownMs = minCooldownMs) {
    this.#clock = clock
    this.#work = work
    this.#store = store
    this.#cooldownMs = cooldownMs
  }

  /** Starts serving downloads to other app hosts. */
  open(): void {
    const limits = { concurrency: 64, queue: 256 }
    this.#withdrawService ??= this.#work.serve(
      distributionServiceName,
      (request: DownloadRequest) => this.#handleRequest(request),
      limits,
    )
  }

  /** Stops serving downloads to other app hosts. */
  async close(): Promise<void> {
    await this.#withdrawService?.({ grace: 0 })
  }

  /** Returns the names of all peers that host apps, including this one. */
  hosts(): string[] {
    return this.#work.workers(distributionServiceName).map(({ peer }) => peer)
  }

  /**
   * Returns the deployed app version with the given manifest hash. If it isn't stored yet, downloads and verifies its
   * manifest, and then its archive.
   *
   * @param holders returns the peers that currently have the version
   * @param lowest the lowest acceptable version number, which defaults to the highest stored version
   * @throws Rejects with `ERR_DENIED` if the version isn't accepted, or with the signal's reason.
   */
  async getVersion(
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

  /**
   * Downloads an archive unless it is already stored. Rejects with the same errors as
   * {@link AppDistributor.getVersion}.
   */
  async getArchive(manifest: Manifest, holders: () => readonly string[], signal: AbortSignal): Promise<void> {
    if (await this.#store.has(manifest.sha256)) return
    try {
      await this.#downloadFromManyPeers(manifest, holders, signal)
    } catch (error) {
      if (!isDenied(error)) throw error
      log('download from several peers failed verification: %s', error.message)
      await this.#downloadFromOnePeer(manifest, holders, error, signal)
    }
  }

  /**
   * Requests a manifest from each peer in turn, and resolves to undefined if none of them sends it. Rejects with the
   * same errors as {@link AppDistributor.getVersion}.
   */
  async manifest(
    hash: string,
    peers: readonly string[],
    lowest: number | undefined,
    signal: AbortSignal,
  ): Promise<StoredVersion | undefined> {
    for (const peer of shuffle(this.#random, [...peers])) {
      const signed = await this.#request<SignedManifest>(peer, { what: 'manifest', hash }, signal)
      // Skip a manifest with the wrong hash instead of throwing, so that one bad peer can't make the download fail.
      if (isSignedManifest(signed) && manifestHash(signed) === hash) return this.#store.verify(signed, lowest)
    }
    return undefined
  }

  async #request<T>(peer: string, request: DownloadRequest, signal: AbortSignal): Promise<T | undefined> {
    try {
      return await this.#work.request<T>(distributionServiceName, request, {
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

  /** Downloads an archive from any peers that have it. Each peer resumes where the previous one left off. */
  async #downloadFromManyPeers(
    manifest: Manifest,
    holders: () => readonly string[],
    signal: AbortSignal,
  ): Promise<void> {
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
   * Downloads the entire archive from a single peer, and tries the next peer if that fails. This is the fallback when
   * an archive assembled from several peers fails its checksum. Using one peer at a time reveals which peer sends bad
   * data.
   */
  async #downloadFromOnePeer(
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

  /** Downloads the entire archive from one peer. Resolves to false if the peer doesn't send all of it. */
  async #downloadEntireArchive(peer: string, manifest: Manifest, signal: AbortSignal): Promise<boolean> {
    await using receiver = await this.#store.receive(manifest)
    await this.#downloadRemainder(peer, manifest.sha256, receiver, signal)
    const isComplete = receiver.bytes === manifest.bytes
    if (isComplete) await receiver.finish()
    return isComplete
  }

  /** Downloads from a peer, starting after the bytes that have already been received. */
  async #downloadRemainder(peer: string, sha256: string, to: ArchiveReceiver, signal: AbortSignal): Promise<void> {
    const request: DownloadRequest = { what: 'archive', sha256, from: to.bytes }
    const stalled = new AbortController()
    const watch = (): (() => void) => this.#clock.after(chunkTimeoutMs, () => stalled.abort())
    let cancel = watch()
    try {
      const either = AbortSignal.any([signal, stalled.signal])
      const options = { target: peer, signal: either }
      for await (const chunk of this.#work.stream<Uint8Array>(distributionServiceName, request, options)) {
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

  /** The total number of archive bytes sent to other peers. */
  get sentBytes(): number {
    return this.#sentBytes
  }

  #handleRequest(request: DownloadRequest): unknown {
    if (request.what === 'manifest') {
      const stored = this.#store.find(request.hash)
      if (stored) return stored.signed
    } else if (request.what === 'archive') {
      const stored = this.#store.all.find(({ manifest }) => manifest.sha256 === request.sha256)
      if (stored && Number.isSafeInteger(request.from)) return this.#streamArchive(stored.manifest, request.from)
    }
    throw new SourceBusyError('this peer does not have the archive')
  }

  async *#streamArchive({ sha256, bytes }: Manifest, from: number): AsyncGenerator<Uint8Array> {
    const uploads = this.#uploadCounters.get(sha256) ?? { active: 0, sent: 0, cooldownUntil: 0 }
    this.#uploadCounters.set(sha256, uploads)
    const startedAt = this.#clock.now()
    if (uploads.active === 0 && startedAt >= uploads.cooldownUntil) uploads.sent = 0
    if (uploads.sent >= maxUploadsPerCooldown) throw new SourceBusyError('other peers also have the archive')
    uploads.active++
    uploads.sent++
    log('sending %s from byte %d: copy %d, %d at a time', sha256, from, uploads.sent, uploads.active)
    let isComplete = false
    try {
      const file = await open(this.#store.archivePath(sha256), 'r')
      // File handles aren't disposable under Yarn Plug'n'Play.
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
      uploads.active--
      // An interrupted transfer isn't counted, because its receiver will retry.
      if (!isComplete) uploads.sent--
      const now = this.#clock.now()
      uploads.cooldownUntil = now + Math.max(this.#cooldownMs, 2 * (now - startedAt))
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
