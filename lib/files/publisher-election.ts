import { systemClock } from '../common/time/clock.js'
import type { Telepathine } from '../telepathine.js'
import { type FileVersion, isNewer, parseRecord } from './record.js'
import { isStoppedError } from './share.js'

/** Time that each peer before this one gets to take over a file. It may not have the file. */
const takeoverDelayMs = 2_000
/** A record stays shared for so long after `close`, if it is younger. It may not have reached other peers yet. */
const lingerMs = 60_000

/** What {@link Sharers} needs to know of other peers. */
export interface ElectionContext {
  /** Whether a peer syncs now. */
  isSyncing(peer: string): boolean
  /** Whether a peer shares this version, and has not closed. */
  publishes(peer: string, name: string, version: FileVersion): boolean
  /** The time of the peers before this one is over: choose again. */
  onWaitExpired(name: string): void
}

/**
 * Chooses the one peer that shares each file of a {@link FileSync}: the one that changed it last, or after its
 * departure the first of the others by name. The others have the file only on disk.
 */
export class PublisherElection {
  readonly #peer: Telepathine
  readonly #keyPrefix: string
  readonly #context: ElectionContext
  /** Versions that this peer shares, with the time of their publication. */
  readonly #published = new Map<string, FileVersion & { readonly at: number }>()
  /** Files without a sharer that another peer should take over, and whether it has had the time. */
  readonly #orphans = new Map<string, boolean>()
  #cancelTakeOver: (() => void) | undefined

  constructor(peer: Telepathine, keyPrefix: string, context: ElectionContext) {
    this.#peer = peer
    this.#keyPrefix = keyPrefix
    this.#context = context
  }

  /** Notes a record that this peer has published. */
  recordPublished(name: string, version: FileVersion): void {
    this.#published.set(name, { ...version, at: systemClock.now() })
  }

  /**
   * Withdraws any other version that this peer shares, and returns whether it must publish this one.
   *
   * @param mayWait whether peers before this one get the time to take the file over
   */
  shouldPublish(name: string, version: FileVersion, mayWait: boolean): boolean {
    const self = this.#peer.name
    const hasWaited = this.#orphans.get(name)
    this.#orphans.delete(name)
    const live = this.#peer.livePeers()
    const publishers = live.filter((peer) => this.#context.publishes(peer, name, version))
    const shared = this.#published.get(name)
    const isOurs = shared !== undefined && !isNewer(shared, version) && !isNewer(version, shared)
    if (!isOurs || publishers.some((peer) => peer < self)) this.withdraw(name)
    if (isOurs || publishers.length > 0) return false
    const rank = live.filter((peer) => peer < self && this.#context.isSyncing(peer)).length
    if (rank === 0 || hasWaited === true || !mayWait) return true
    this.#orphans.set(name, false)
    this.#cancelTakeOver ??= systemClock.after(rank * takeoverDelayMs, () => {
      this.#cancelTakeOver = undefined
      for (const orphan of this.#orphans.keys()) {
        this.#orphans.set(orphan, true)
        this.#context.onWaitExpired(orphan)
      }
    })
    return false
  }

  withdraw(name: string): void {
    if (!this.#published.has(name)) return
    this.#peer.delete(this.#keyPrefix + name)
    this.#published.delete(name)
  }

  /** Ends the wait for other peers. */
  stop(): void {
    this.#cancelTakeOver?.()
  }

  /** Leaves all files to the other peers. @throws TelepathineError `ERR_STOPPED` */
  handOff(): void {
    // a record that is set again moves to the end of the log, so those that may be unsent come first
    for (const [name, { hash, at }] of [...this.#published].sort(([, a], [, b]) => b.at - a.at)) {
      // a deletion expires by itself
      if (hash === '') continue
      if (systemClock.now() - at < lingerMs) this.#expireSoon(name)
      else this.withdraw(name)
    }
  }

  /** Gives a shared record a short lifetime. If the peer is overloaded, the record stays as it is. */
  #expireSoon(name: string): void {
    const key = this.#keyPrefix + name
    const record = parseRecord(this.#peer.get(key))
    try {
      if (record) this.#peer.set(key, record, Date.now() + lingerMs)
    } catch (error) {
      if (isStoppedError(error)) throw error
    }
  }
}
