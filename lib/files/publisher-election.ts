import { systemClock } from '../common/time/clock.js'
import type { Telepathine } from '../telepathine.js'
import { type FileVersion, isNewer, parseRecord } from './record.js'
import { isStoppedError } from './share.js'

/**
 * How long each higher-ranked peer is given to take over a file. The wait is limited because that peer may not have the
 * file.
 */
const takeoverDelayMs = 2_000
/**
 * On `close`, a record newer than this stays published for this long, because it may not have reached other peers yet.
 */
const lingerMs = 60_000

/** The callbacks that {@link PublisherElection} uses to learn about other peers. */
export interface ElectionContext {
  /** Whether a peer is currently taking part in the sync. */
  isSyncing(peer: string): boolean
  /** Whether a peer publishes this version and hasn't closed its `FileSync`. */
  publishes(peer: string, name: string, version: FileVersion): boolean
  /** Called when higher-ranked peers have had their time to take over a file, so that the election can be run again. */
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
   * Files without a publisher that another peer is expected to take over. The value is true once the wait has expired.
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
   * Returns whether this peer must publish the given version, and withdraws any other version that it publishes.
   *
   * @param mayWait whether to give higher-ranked peers time to take over the file first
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
   * Hands off all files to the other peers.
   *
   * @throws TelepathineError `ERR_STOPPED`
   */
  handOff(): void {
    // Start with the newest records, which may still be unsent, because setting a record again moves it to the end of
    // the log.
    for (const [name, { hash, at }] of [...this.#publishedVersions].sort(([, a], [, b]) => b.at - a.at)) {
      // Deletion records expire automatically.
      if (hash === '') continue
      if (systemClock.now() - at < lingerMs) this.#republishWithShortTtl(name)
      else this.withdraw(name)
    }
  }

  /** Republishes a record with a short TTL. If the peer is overloaded, the record is left unchanged. */
  #republishWithShortTtl(name: string): void {
    const key = this.#keyPrefix + name
    const record = parseRecord(this.#peer.get(key))
    try {
      if (record) this.#peer.set(key, record, Date.now() + lingerMs)
    } catch (error) {
      if (isStoppedError(error)) throw error
    }
  }
}
