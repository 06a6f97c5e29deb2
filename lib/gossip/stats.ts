/** A peer's statistics: its counters and storage totals. */
import type { Capabilities } from './capabilities.js'
import type { GossipConfig } from './config.js'
import type { TrafficCounter, TrafficClass } from './effect-queue.js'
import type { MemberState } from './membership/member-state/liveness-state.js'
import type { Member } from './membership/member.js'
import type { KeyLog } from './state/key-log.js'
import { startTimeKey } from './state/start-key.js'

/** Counters and gauges of one peer. */
export interface GossipStats {
  /** Messages and bytes sent, by traffic class. */
  readonly sent: Readonly<Record<TrafficClass, Readonly<TrafficCounter>>>
  /** Messages and bytes received, by traffic class. */
  readonly received: Readonly<Record<TrafficClass, Readonly<TrafficCounter>>>
  /** Messages dropped as malformed or from another cluster. */
  readonly rejected: number
  /** Messages, sections and entries of kinds that only a later release supports. */
  readonly unknown: number
  /** Bytes of local updates waiting to be sent. */
  readonly pendingBytes: number
  /** The send rate that flow control allows for local updates. */
  readonly maxBytesPerSecond: number
  /** `held` counts how often `set` and `say` returned false, and `refused` how often they threw `ERR_OVERLOAD`. */
  readonly held: number
  readonly refused: number
  /**
   * The age of the oldest local update that another peer was recently missing, or the longest time that a connection
   * has been waiting for a response, whichever is greater. 0 if no peer is lagging.
   */
  readonly lagMs: number
  /**
   * The numbers of anti-entropy exchanges started to resolve a mismatch (`pulled`), of all other exchanges (`regular`),
   * and of those of either kind that got no response.
   */
  readonly exchanges: { readonly regular: number; readonly pulled: number; readonly unanswered: number }
  /** The number of suspected losses being checked, plus the number of logs being pulled. */
  readonly differences: number
}

/** Totals for the cluster state that one peer stores. */
export interface GossipCensus {
  /** Peers by state, including this one. */
  readonly members: Readonly<Record<MemberState, number>>
  /** Highest suspicion level among the watched peers. */
  readonly maxPhi: number
  /** Keys and events in the local log, and in all replicas. */
  readonly own: StorageUsage
  readonly others: StorageUsage
}

/** The number of keys and the size of the entries in one or more logs. */
export interface StorageUsage {
  keys: number
  /** The sizes of keys and events, as counted toward `maxStateBytes` and `maxEventBytes`. */
  stateBytes: number
  eventBytes: number
}

export function takeCensus(known: readonly Member[], own: KeyLog, config: GossipConfig, now: number): GossipCensus {
  const members: Record<MemberState, number> = { alive: 0, suspect: 0, dead: 0, left: 0 }
  const others: StorageUsage = { keys: 0, stateBytes: 0, eventBytes: 0 }
  let maxPhi = 0
  for (const member of known) {
    if (!member.introduced) continue
    members[member.state]++
    maxPhi = Math.max(maxPhi, member.liveness.detector?.phi(now) ?? 0)
    const { log } = member
    if (log === undefined || log === own) continue
    others.keys += countKeys(log, member, now)
    others.stateBytes += log.valueBytes
    others.eventBytes += log.eventBytes
  }
  const { valueBytes: stateBytes, eventBytes } = own
  const keys = countKeys(own, config, now)
  return { members, maxPhi, own: { keys, stateBytes, eventBytes }, others }
}

/** The number of keys in a log, excluding its owner's metadata, capabilities and start time. */
function countKeys(log: KeyLog, owner: { readonly capabilities: Capabilities | undefined }, now: number): number {
  const opening = owner.capabilities === undefined ? 1 : 2
  return Math.max(0, log.valueCount - opening - (log.get(startTimeKey, now) === undefined ? 0 : 1))
}
