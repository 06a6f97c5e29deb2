import { errorCodeOf } from '../../../common/thrown.js'
import type { Notice } from '../../../gossip/effects.js'
import { startTimeTtlMs } from '../../../gossip/state/start-key.js'
import { Malformed, Reader, Writer } from '../../../gossip/wire/bytes.js'
import { systemKey } from '../../../peer/names.js'
import type { PeerObserver } from '../../../peer/port.js'
import type { SharedDataDeps } from '../../shared-tables.js'
import { decodeUptime, encodeUptime, extendUptime, mergeUptimes, type Uptime } from './uptime.js'

/**
 * The key under which a peer publishes its record. As with `startTimeKey`, the remaining TTL shows how long the peer
 * has run since, so the key needs no periodic update.
 */
const uptimeKey = systemKey('vuptime')
/** Enough for the longest valid record. */
const maxRecordBytes = 1_024

/**
 * Keeps a peer's record of its cluster's uptime, and exchanges it with the other peers. Peers without `persistShared`
 * take part too, because they may be the only ones running while a directory is away. They publish nothing until they
 * have received a record, so a cluster that doesn't use the option has no overhead.
 */
export class UptimeTracker implements PeerObserver {
  /** Called when another peer's record has added days to this one. */
  onNewDays: (() => void) | undefined
  readonly #peer: SharedDataDeps
  #uptime: Uptime = { time: 0, days: [] }
  /** When `#uptime` was last brought up to date. Undefined unless the peer is running. */
  #updatedAt: number | undefined
  #isPublishing: boolean

  constructor(peer: SharedDataDeps) {
    this.#peer = peer
    this.#isPublishing = peer.settings.persistShared !== undefined
  }

  /** Returns the record up to now. */
  read(): Uptime {
    const { clock, gossip } = this.#peer
    const [uptime, updatedAt] = [this.#uptime, this.#updatedAt]
    // A running peer ignores the system clock, because other peers wouldn't learn of a jump.
    if (updatedAt === undefined) return (this.#uptime = mergeUptimes(uptime, { time: clock.wall(), days: [] }))
    this.#updatedAt = clock.now()
    const extended = extendUptime(uptime, this.#updatedAt - updatedAt)
    // A peer that is still looking for its cluster, such as an offline client, doesn't show that the cluster has run.
    return (this.#uptime = gossip.view.isComplete ? extended : { ...extended, days: uptime.days })
  }

  /** Adds a record from a file or another peer, and publishes the result if it has new days. */
  add(other: Uptime): void {
    const before = this.read()
    const after = (this.#uptime = mergeUptimes(before, other))
    const hasNewDays = after.days.some((day) => !before.days.includes(day))
    if (hasNewDays || !this.#isPublishing) this.#publish()
    if (hasNewDays) this.onNewDays?.()
  }

  /** Adds what the live members know. One that has published no record has at least run since it started. */
  addMembers(): void {
    const { gossip, clock } = this.#peer
    for (const name of gossip.view.peers('live')) {
      if (this.#addPublished(name)) continue
      const { time } = this.read()
      const now = clock.now()
      const ranMs = Math.min(time, Math.max(0, now - gossip.view.startOf(name, now)))
      this.add(extendUptime({ time: time - ranMs, days: [] }, ranMs))
    }
  }

  started(): void {
    this.read()
    this.#updatedAt = this.#peer.clock.now()
    if (this.#isPublishing) this.#publish()
  }

  stopping(): void {
    this.read()
    this.#updatedAt = undefined
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'set' && notice.key === uptimeKey) this.#addPublished(notice.peer)
      else if (notice.kind === 'joined' && this.#isPublishing) this.addMembers()
    }
  }

  /** Returns false if the peer has published no valid record. */
  #addPublished(name: string): boolean {
    const now = this.#peer.clock.now()
    const { value, deadline } = this.#peer.gossip.view.get(name, uptimeKey, now) ?? {}
    const uptime = value && decodeUptime(readVarints(value))
    if (uptime === undefined || deadline === undefined) return false
    this.add(extendUptime(uptime, Math.max(0, now - (deadline - startTimeTtlMs))))
    return true
  }

  #publish(): void {
    const { gossip, clock, host } = this.#peer
    this.#isPublishing = true
    if (this.#updatedAt === undefined) return
    const writer = new Writer()
    for (const number of encodeUptime(this.read())) writer.varint(number)
    try {
      gossip.set(uptimeKey, writer.take(), startTimeTtlMs, clock.now())
    } catch (error) {
      // If the application's keys fill the log, other peers use this peer's start time instead.
      if (errorCodeOf(error) !== 'ERR_TOO_LARGE') throw error
    }
    host.kick()
  }
}

function readVarints(bytes: Uint8Array): number[] | undefined {
  if (bytes.length > maxRecordBytes) return undefined
  const reader = new Reader(bytes)
  const numbers: number[] = []
  try {
    while (reader.left > 0) numbers.push(reader.varint())
    return numbers
  } catch (error) {
    if (error instanceof Malformed) return undefined
    throw error
  }
}
