import { thresholds } from '../../common/pure/thresholds.js'
import type { GossipConfig } from '../config.js'
import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { Arc } from '../membership/ring.js'
import type { Sections } from '../wire/sections.js'
import type { ArcMessages } from './arc-messages.js'
import type { Broadcast } from './broadcast.js'
import type { Outbox } from './outbox.js'

/** Maximum number of bytes to resend. By default, Linux buffers no more than this per connection. */
const maxResentBytes = 4 << 20
/** Datagrams are assumed to arrive up to this total size. More could overflow a slow receiver's buffer. */
const maxReliableDatagramBytes = 8 << 10

/** How the application's last writes survive the exit of its process. */
export type ExitPlan =
  /** The writes have been acknowledged, or were sent in a few datagrams that are assumed to arrive. */
  | { readonly kind: 'covered' }
  /** The writes survive if one of `readers` reads all the data on its connection. */
  | { readonly kind: 'awaited'; readonly readers: readonly string[] }
  /** No connection has carried all of the writes. */
  | { readonly kind: 'incomplete' }
  /** No member is connected, so only a datagram can carry the writes. */
  | { readonly kind: 'unconnected' }

interface Deps {
  readonly config: GossipConfig
  readonly memberList: MemberList
  readonly outbox: Outbox
  readonly sections: Sections
  readonly arcMessages: ArcMessages
  readonly broadcast: Broadcast
}

/**
 * Sends the undelivered part of the local log when the process exits. At that point, the peer can neither open
 * connections nor repair losses, so the entries go to up to `config.arcs` connected members immediately, regardless of
 * flow control. Each recipient relays them along the ring, up to the next recipient.
 */
export class ExitFlush {
  readonly #deps: Deps

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Sends the undelivered part of the local log. `writeVersion` is the version of the last write that must survive. */
  run(isConnected: (name: string) => boolean, writeVersion: number, now: number): ExitPlan {
    const { config, memberList, outbox, broadcast } = this.#deps
    const { self, rings } = memberList
    const { sentVersion } = broadcast
    const lastDatagramVersion = broadcast.sentByDatagram.to
    // Try a datagram first, because it needs no connection.
    if (sentVersion < self.maxVersion) broadcast.sendDatagram(now)

    const connected = rings[0].following(self, Infinity).filter(({ name }) => isConnected(name))
    const heads = connected.slice(0, config.arcs)
    if (heads.length === 0) return { kind: 'unconnected' }
    const arcs = heads.map((head, i) => ({ head, until: (heads[i + 1] ?? self).identity.positions[0] }))
    const ackedBy = ({ replication }: Member): number => Math.min(replication.ackedVersion, sentVersion)
    const { bytes, hasSkipped } = this.#sendPending(Math.min(...heads.map(ackedBy)), sentVersion, arcs, now)

    const acked = Math.max(...heads.map(ackedBy))
    const areInDatagrams = broadcast.sentByDatagram.from <= acked && broadcast.sentByDatagram.to >= writeVersion
    const doDatagramsReach = heads.some((head) => outbox.isReachableByUDP(head))
    if (areInDatagrams && doDatagramsReach && !hasSkipped && bytes <= maxReliableDatagramBytes)
      return { kind: 'covered' }
    if (connected.some(({ replication }) => replication.ackedVersion >= writeVersion)) return { kind: 'covered' }

    let readers = heads
    // Some unacknowledged entries weren't resent. Rely on their earlier broadcast only if it went over a connection,
    // because a slow receiver drops datagrams.
    if (hasSkipped)
      readers =
        lastDatagramVersion > acked ? [] : broadcast.getUpToDateRecipients(acked).filter((each) => heads.includes(each))
    // Resent entries go last, so that they can't crowd out the new ones.
    if (readers.length === 0 && this.#resend(acked, arcs, now))
      readers = heads.filter((head) => ackedBy(head) === acked)
    return readers.length === 0 ? { kind: 'incomplete' } : { kind: 'awaited', readers: readers.map(({ name }) => name) }
  }

  /**
   * Sends the unsent entries over connections. A receiver can't apply entries after a gap, so earlier entries that were
   * sent but not acknowledged are resent too, if they fit in one batch. Otherwise, they are skipped.
   */
  #sendPending(
    ackedVersion: number,
    sentVersion: number,
    arcs: readonly Arc[],
    now: number,
  ): { bytes: number; hasSkipped: boolean } {
    const { memberList, arcMessages } = this.#deps
    let bytes = 0
    let hasSkipped = false
    for (let from = ackedVersion; from < memberList.self.maxVersion;) {
      const { to, message } = this.#encodeBatchAfter(from, now)
      if (to === from) break
      if (to >= sentVersion) {
        arcMessages.send(message, 0, arcs, 'stream')
        bytes += message.length
      } else hasSkipped = true
      from = Math.max(to, sentVersion)
    }
    return { bytes, hasSkipped }
  }

  /** Sends all entries after `version` over connections. Returns false if they exceed `maxResentBytes`. */
  #resend(version: number, arcs: readonly Arc[], now: number): boolean {
    const { memberList, arcMessages } = this.#deps
    for (let from = version, bytes = 0; from < memberList.self.maxVersion;) {
      const { to, message } = this.#encodeBatchAfter(from, now)
      bytes += message.length
      if (to === from || bytes > maxResentBytes) return false
      arcMessages.send(message, 0, arcs, 'stream')
      from = to
    }
    return true
  }

  #encodeBatchAfter(version: number, now: number): { to: number; message: Uint8Array } {
    const { memberList, sections, arcMessages } = this.#deps
    const writer = arcMessages.start()
    const to = sections.write(writer, memberList.self, version, thresholds.broadcastBatchBytes, 'atLeastOne', now)
    return { to, message: arcMessages.finish(writer) }
  }
}
