/** The figures of one peer: its counters, and the totals of what it stores. */
import type { Capabilities } from './capabilities.js'
import type { GossipConfig } from './config.js'
import type { ClassTraffic, TrafficClass } from './effect-queue.js'
import type { MemberState } from './membership/member-state/liveness-state.js'
import type { Member } from './membership/member.js'
import type { KeySpace } from './state/keyspace.js'
import { startKey } from './state/start-key.js'

/** Counters and gauges of one peer. */
export interface GossipStats {
  /** Messages and bytes sent, by class of traffic. */
  readonly sent: Readonly<Record<TrafficClass, Readonly<ClassTraffic>>>
  /** Messages and bytes received, by class of traffic. */
  readonly received: Readonly<Record<TrafficClass, Readonly<ClassTraffic>>>
  /** Messages dropped as malformed or from another cluster. */
  readonly rejected: number
  /** Messages, sections and entries of kinds that only a later release knows. */
  readonly unknown: number
  /** Own updates that wait to be sent. */
  readonly pendingBytes: number
  /** Rate that flow control allows for own updates. */
  readonly bytesPerSecondMax: number
  /** How often `set` and `say` returned false, and how often they threw `ERR_OVERLOAD`. */
  readonly held: number
  readonly refused: number
  /**
   * Age of the oldest own update that another peer lacked lately, or the longest time that a connection has left bytes
   * unanswered, whichever is longer. 0: no peer lags behind.
   */
  readonly lagMs: number
  /** Regular exchanges, repairs, and exchanges of both kinds without an answer. */
  readonly exchanges: { readonly regular: number; readonly pulled: number; readonly unanswered: number }
  /** Suspected losses that are being looked into, and logs that are being pulled. */
  readonly differences: number
}

/** Totals of what one peer stores of its cluster. */
export interface GossipCensus {
  /** Peers by state, including this one. */
  readonly members: Readonly<Record<MemberState, number>>
  /** Highest suspicion level among the watched peers. */
  readonly phiMax: number
  /** Own keys and events, and those of all other peers. */
  readonly own: HeldAmount
  readonly others: HeldAmount
}

/** Number and size of entries. */
export interface HeldAmount {
  keys: number
  /** As counted by `maxStateBytes` and `maxEventBytes`. */
  stateBytes: number
  eventBytes: number
}

export function censusOf(known: readonly Member[], own: KeySpace, config: GossipConfig, now: number): GossipCensus {
  const members: Record<MemberState, number> = { alive: 0, suspect: 0, dead: 0, left: 0 }
  const others: HeldAmount = { keys: 0, stateBytes: 0, eventBytes: 0 }
  let phiMax = 0
  for (const member of known) {
    if (!member.introduced) continue
    members[member.state]++
    phiMax = Math.max(phiMax, member.liveness.detector?.phi(now) ?? 0)
    const { space } = member
    if (space === undefined || space === own) continue
    others.keys += keyCount(space, member, now)
    others.stateBytes += space.valueBytes
    others.eventBytes += space.eventBytes
  }
  const { valueBytes: stateBytes, eventBytes } = own
  const keys = keyCount(own, config, now)
  return { members, phiMax, own: { keys, stateBytes, eventBytes }, others }
}

/** The number of keys in a log, excluding its owner's metadata, capabilities and start time. */
function keyCount(space: KeySpace, owner: { readonly capabilities: Capabilities | undefined }, now: number): number {
  const opening = owner.capabilities === undefined ? 1 : 2
  return Math.max(0, space.valueCount - opening - (space.get(startKey, now) === undefined ? 0 : 1))
}
