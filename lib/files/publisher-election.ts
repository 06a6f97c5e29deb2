import { systemClock } from '../common/time/clock.js'
import type { Telepathine } from '../telepathine.js'
import { type FileVersion, isNewer, parseRecord } from './record.js'
import { isStoppedError } from './share.js'

/**
 * How long to wait for another peer to take over publishing a file that has no publisher. The delay is multiplied by
 * the number of live, syncing peers whose names sort before this peer's. The wait is limited because those peers might
 * not have the file.
 */
const takeoverDelayMs = 2_000
/**
 * How long recent file records stay published after `close`, because they might not have reached other peers yet. A
 * record is recent if it was published less than this long ago.
 */
const recordTtlAfterCloseMs = 60_000

/** The callbacks that {@link PublisherElection} uses to learn about other peers. */
export interface ElectionContext {
  /** Whether a peer is currently taking part in the sync. */
  isSyncing(peer: string): boolean
  /** Whether a peer publishes this version and hasn't closed its `FileSync`. */
  publishes(peer: string, name: string, version: FileVersion): boolean
  /** Called when no peer has taken over a file within the takeover delay, so that the election can be run again. */
  onWaitExpired(name: string): void
}

/**
 * Elects a single peer to publish each file in a {@link FileSync}. This is the peer that changed the file last or, once
 * that peer has left, the first remaining peer in name order. The other peers keep the file only on disk.
 */
export class PublisherElection {
  readonly #peer: Telepathine
  readonly #keyPrefix: string
  readonly #context: ElectionContext
  /** The versions that this peer publishes, and when it published them. */
  readonly #publishedVersions = new Map<string, FileVersion & { readonly at: number }>()
  /**
   * Files that have no publisher, and are waiting for another peer to take over publishing them. Each value is whether
   * the takeover delay has expired.
   */
  readonly #awaitingTakeover = new Map<string, boolean>()
  #cancelTakeoverTimer: (() => void) | undefined

  constructor(peer: Telepathine, keyPrefix: string, context: ElectionContext) {
    this.#peer = peer
    this.#keyPrefix = keyPrefix
    this.#context = context
  }

  /** Records that this peer has published a version. */
  recordPublished(name: string, version: FileVersion): void {
    this.#publishedVersions.set(name, { ...version, at: systemClock.now() })
  }

  /**
   * Returns whether this peer must start publishing the given version of a file. If this peer is publishing a different
   * version, it stops publishing that one.
   *
   * @param mayWait whether to first wait for a peer whose name sorts earlier to publish the file
   */
  shouldPublish(name: string, version: FileVersion, mayWait: boolean): boolean {
    const self = this.#peer.name
    const hasWaited = this.#awaitingTakeover.get(name)
    this.#awaitingTakeover.delete(name)
    const live = this.#peer.livePeers()
    const publishers = live.filter((peer) => this.#context.publishes(peer, name, version))
    const shared = this.#publishedVersions.get(name)
    const isOurs = shared !== undefined && !isNewer(shared, version) && !isNewer(version, shared)
    if (!isOurs || publishers.some((peer) => peer < self)) this.withdraw(name)
    if (isOurs || publishers.length > 0) return false
    const rank = live.filter((peer) => peer < self && this.#context.isSyncing(peer)).length
    if (rank === 0 || hasWaited === true || !mayWait) return true
    this.#awaitingTakeover.set(name, false)
    this.#cancelTakeoverTimer ??= systemClock.after(rank * takeoverDelayMs, () => {
      this.#cancelTakeoverTimer = undefined
      for (const orphan of this.#awaitingTakeover.keys()) {
        this.#awaitingTakeover.set(orphan, true)
        this.#context.onWaitExpired(orphan)
      }
    })
    return false
  }

  withdraw(name: string): void {
    if (!this.#publishedVersions.has(name)) return
    this.#peer.delete(this.#keyPrefix + name)
    this.#publishedVersions.delete(name)
  }

  /** Stops waiting for other peers to take over files. */
  stop(): void {
    this.#cancelTakeoverTimer?.()
  }

  /**
   * Stops publishing this peer's file records, or sets them to expire, so that the other peers take over publishing the
   * files.
   *
   * @throws TelepathineError `ERR_STOPPED`
   */
  handOff(): void {
    // Process the newest records first, because they may not have been sent yet. Republishing a record moves it to the
    // end of this peer's log.
    for (const [name, { hash, at }] of [...this.#publishedVersions].sort(([, a], [, b]) => b.at - a.at)) {
      // Deletion records expire automatically.
      if (hash === '') continue
      if (systemClock.now() - at < recordTtlAfterCloseMs) this.#republishWithShortTtl(name)
      else this.withdraw(name)
    }
  }

  /** Republishes a record with a short TTL. If the peer is overloaded, the record is left unchanged. */
  #republishWithShortTtl(name: string): void {
    const key = this.#keyPrefix + name
    const record = parseRecord(this.#peer.get(key))
    try {
      if (record) this.#peer.set(key, record, Date.now() + recordTtlAfterCloseMs)
    } catch (error) {
      if (isStoppedError(error)) throw error
    }
  }
}
