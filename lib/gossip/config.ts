import { localCapabilities, type Capabilities } from './capabilities.js'

/**
 * Validated settings of the protocol; `lib/peer/options.ts` has the user's options. Durations are in milliseconds,
 * sizes in bytes.
 */
export interface GossipConfig {
  /** Messages of other clusters are dropped and reported. */
  readonly cluster: string
  /** Encoded metadata, which all other peers receive. */
  readonly metadata: Uint8Array
  /** What this peer announces that it understands. Undefined: nothing, like the first release. */
  readonly capabilities: Capabilities | undefined
  /** Whether small messages can be sent as datagrams. */
  readonly udp: boolean
  /** Whether connections prove the identity of the other peer. Then it can send messages only in its own name. */
  readonly identified: boolean
  /** Time between two regular exchanges, which are rarer while nothing changes. */
  readonly gossipIntervalMs: number
  /** Time between two heartbeats. Observers that take turns receive every second one. */
  readonly heartbeatIntervalMs: number
  /** Number of peers that observe each peer. */
  readonly observers: number
  /** Phi from which an observer suspects a peer. */
  readonly phiThreshold: number
  /** Silence beyond the usual interval that raises no suspicion. */
  readonly acceptablePauseMs: number
  /** Lower bound for the standard deviation of heartbeat intervals. */
  readonly minDeviationMs: number
  /** Time from suspicion to death if enough observers confirm it. */
  readonly minSuspicionMs: number
  /** Time from suspicion to death if no other observer confirms it. */
  readonly maxSuspicionMs: number
  /** How long the state of a dead peer is kept. It is shared with others for the first half. */
  readonly forgetAfterMs: number
  /** How long tombstones are kept. A peer that was away for longer may have to resync; a longer grace costs memory. */
  readonly tombstoneGraceMs: number
  /** Number of arcs that a broadcast is split into at each hop. */
  readonly arcs: number
  /** Bound on a received datagram. Own ones are smaller; see `replication/outbox.ts`. */
  readonly maxDatagramBytes: number
  /** Bound on a message over a connection. */
  readonly maxFrameBytes: number
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
  /** Bound on the keys and values of one peer, and on its tombstones. Each entry adds {@link entryOverheadBytes}. */
  readonly maxStateBytes: number
  /** Bound on the values of all shared tables, for own writes. Undefined: it depends on the number of peers. */
  readonly maxSharedBytes?: number | undefined
  /** Whether writer IDs pass between peers; see `tables/id-handoff.ts`. */
  readonly counterHandoff: boolean
  /** Seed of the hash tables for keys. It is random, so that no sender can choose keys that collide. */
  readonly hashSeed: number
  /** Bound on the events of one peer that are kept for others. The oldest are dropped first. */
  readonly maxEventBytes: number
  /** Bound on the known peers, including dead ones. */
  readonly maxPeers: number
  /** Size of unsent own updates from which `set` and `say` return false. */
  readonly sendBudgetBytes: number
  /** Size of unsent own updates from which `set` and `say` throw `ERR_OVERLOAD`. */
  readonly maxBacklogBytes: number
}

/** What each entry counts towards `maxStateBytes` or `maxEventBytes`, besides its key and value. */
export const entryOverheadBytes = 100

/** Room beyond `maxStateBytes` for the library's own entries. */
export const reservedKeyHeadroomBytes = 16 << 20

/** The opening of a log and its membership messages can have this size under any `maxValueBytes`. */
export const maxProtocolValueBytes = 1_024

/** Highest `maxKeyBytes`. */
export const maxWireKeyBytes = 16_384

/**
 * Regular heartbeats with these defaults lead to a suspicion after 500 + 750 + 5.6 × 125 ≈ 1,950 ms of silence, and
 * 100 ms later if observers take turns. Death follows at 2,350 ms with two confirmations, and at 4.5 s with none.
 */
export const defaultConfig: GossipConfig = {
  cluster: 'telepathine',
  metadata: new Uint8Array(0),
  capabilities: localCapabilities,
  udp: true,
  identified: false,
  gossipIntervalMs: 1_000,
  heartbeatIntervalMs: 500,
  observers: 4,
  phiThreshold: 8,
  acceptablePauseMs: 750,
  minDeviationMs: 125,
  minSuspicionMs: 400,
  maxSuspicionMs: 2_500,
  forgetAfterMs: 15 * 60_000,
  tombstoneGraceMs: 60_000,
  arcs: 8,
  maxDatagramBytes: 1_400,
  maxFrameBytes: 16 << 20,
  maxKeyBytes: 1_024,
  maxValueBytes: 8 << 20,
  maxStateBytes: 64 << 20,
  counterHandoff: false,
  hashSeed: 0,
  maxEventBytes: 64 << 20,
  maxPeers: 20_000,
  sendBudgetBytes: 1 << 20,
  maxBacklogBytes: 64 << 20,
}
