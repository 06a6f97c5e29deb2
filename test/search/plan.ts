import type { Threshold } from '../../lib/common/pure/thresholds.js'
import type { Bandwidth } from '../../simulation/world/bandwidth.js'
import type { Conditions } from '../../simulation/world/conditions.js'
import type { CallCommand, CallLimits } from './calls/plan.js'
import type { Payload } from './values.js'

/** Describes one run of the search as plain JSON. A plan remains valid if any of its steps are removed. */
export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}

/** The configuration that stays the same throughout a run. */
export interface World {
  /** The random seed for the network and the peers. */
  readonly seed: number
  readonly features: readonly Feature[]
  readonly pace: keyof typeof timingPresets
  readonly udp: boolean
  /** Whether simulated peers have certificates, and so sign their logs. */
  readonly signed?: boolean
  readonly latencyMs: readonly [number, number]
  /** Each process uses one of these sets of limits. */
  readonly profiles: readonly Limits[]
  readonly deletionMS: number
  readonly calls: CallLimits
  /** Overrides for the library's internal thresholds. */
  readonly thresholds: Readonly<Partial<Record<Threshold, number>>>
}

export const features = ['keys', 'beliefs', 'events', 'calls', 'maps', 'presence', 'counters'] as const

export type Feature = (typeof features)[number]

/**
 * Presets for the peers' timing options. The test multiplies its time limits by `slowness`, which is 1 for the default
 * options.
 */
export const timingPresets = {
  local: { options: { preset: 'local' }, slowness: 1 },
  lan: { options: {}, slowness: 1 },
  wan: { options: { preset: 'wan' }, slowness: 3 },
  // Heartbeats are rare enough that a 60-day run can simulate all of them.
  slow: { options: { heartbeatIntervalMS: 60_000, gossipIntervalMS: 120_000 }, slowness: 120 },
} as const

/** The `timeoutMS` option for each `stop()` call, before it is multiplied by the timing preset's `slowness`. */
export const stopTimeoutMs = 10_000
/** Peers that can reach each other must converge within this time, multiplied by the timing preset's `slowness`. */
export const convergenceTimeoutMs = 15_000
/** The smallest MTU that peers must work with. */
export const minMtu = 1_280
/**
 * The length of the sliding window over which failed connection attempts are counted. It is the same for all timing
 * presets.
 */
export const dialWindowMs = 10_000

/** The options that can differ between the peers of a cluster. */
export interface Limits {
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
  readonly maxStateBytes: number
  readonly maxSharedBytes?: number
  readonly maxEventBytes: number
  readonly maxPeers: number
  readonly forgetAfterMS: number
}

export const defaultLimits: Omit<Limits, 'maxSharedBytes'> = {
  maxKeyBytes: 1_024,
  maxValueBytes: 8 << 20,
  maxStateBytes: 64 << 20,
  maxEventBytes: 64 << 20,
  maxPeers: 20_000,
  forgetAfterMS: 900_000,
}

/** One action in a plan. A step has no effect if its machine is in the wrong state. */
export type Step =
  | StartStep
  /**
   * Ends a process. `drain` stops the dispatcher before the peer. `vanish` kills the host along with the process, so
   * other peers don't see its connections close.
   */
  | { readonly op: 'end'; readonly machine: number; readonly how: 'stop' | 'drain' | 'kill' | 'vanish' }
  /** Calls `stop()`, waits for `ms`, and then calls `start()` on the same object. */
  | { readonly op: 'cycle'; readonly machine: number; readonly ms: number }
  | { readonly op: 'run'; readonly machine: number; readonly command: Command }
  | { readonly op: 'wait'; readonly ms: number }
  /** Waits until a `joined()` call has resolved or rejected in every process. */
  | { readonly op: 'ready' }
  /** Removes all faults, waits until the cluster stops changing, and reads every process's state. */
  | { readonly op: 'settle' }
  /** Reads every process's state, without removing any faults. */
  | { readonly op: 'inspect' }
  /**
   * Stops all steady-rate writes (commands with a `pace`), and then polls the processes until they catch up or time
   * out. Doesn't remove any faults.
   */
  | { readonly op: 'catchUp' }
  /**
   * Polls the processes for up to `limitMs` while the writes continue, until each has joined and has values that are at
   * least as recent as the start of this step.
   */
  | { readonly op: 'keepUp'; readonly limitMs: number }
  /**
   * Runs one short-lived process on each of `count` machines, one after another, starting with machine `first`. Each
   * process joins through machine `seed`, and then stops.
   */
  | { readonly op: 'visit'; readonly first: number; readonly count: number; readonly seed: number }
  | { readonly op: 'stall'; readonly machine: number; readonly ms: number }
  /** Suspends all machines for `ms`. This costs no CPU time to simulate, regardless of the duration. */
  | { readonly op: 'suspend'; readonly ms: number }
  | NetworkStep

export interface StartStep {
  readonly op: 'start'
  readonly machine: number
  /** The seed machines, or `'name'` for a single hostname that resolves to all machines with a running process. */
  readonly seeds: readonly number[] | 'name'
  readonly profile: number
  /** Whether the program registers handlers for keys and maps. Without them, the peer uses different code paths. */
  readonly listens: boolean
  /** Whether the process runs the other release in a mixed cluster, instead of the current sources. */
  readonly otherRelease?: boolean
  /** The peer's `counterHandoff` option. */
  readonly counterHandoff?: boolean
  /** The `timeout` of an additional `joined()` call, after which a `ready` step continues with an incomplete peer. */
  readonly joinTimeoutMs?: number
}

/** Faults that can only be injected in a simulation. */
export type NetworkStep =
  /**
   * Splits the network. With `reject`, each side rejects the other's connections, as if it had a different network key.
   */
  | { readonly op: 'partition' | 'reject'; readonly machines: readonly number[] }
  /** DNS reports that the seed hostname doesn't exist or, with `isOutage`, doesn't respond. */
  | { readonly op: 'lookups'; readonly isOutage?: boolean }
  | { readonly op: 'link'; readonly from: number; readonly to: number; readonly changes: Partial<Conditions> }
  | { readonly op: 'clog'; readonly from: number; readonly to: number; readonly ms: number }
  | { readonly op: 'weather'; readonly changes: Partial<Conditions> }
  /** The machine can still send, but receives nothing. */
  | { readonly op: 'deafen'; readonly machine: number }
  /** Limits all links to `mtu`, which is at least `minMtu`. All guarantees must still hold. */
  | { readonly op: 'narrow'; readonly mtu: number }
  /** Limits the bandwidth of these machines. Messages can be delayed, but all other guarantees must still hold. */
  | { readonly op: 'throttle'; readonly machines: readonly number[]; readonly bandwidth: Bandwidth }
  | { readonly op: 'heal' }
  | { readonly op: 'skew'; readonly machine: number; readonly ms: number }

/**
 * Where a key is stored: in the peer's own keys, in a shared map, or in the keys that all peers adopt with `believe`.
 */
export type KeyScope = 'keys' | 'maps' | 'beliefs'

/**
 * An operation that a test program performs. A command that has a `count` is repeated that many times with numbered
 * keys, or until a write throws.
 */
export type Command =
  | (WriteOptions & { readonly op: 'set'; readonly space: KeyScope; readonly key: string; readonly ttlMs?: number })
  /** Calls `setDefault` on a map. */
  | (WriteOptions & { readonly op: 'default'; readonly space: 'maps'; readonly key: string })
  | { readonly op: 'delete'; readonly space: KeyScope; readonly key: string; readonly count: number }
  | (WriteOptions & {
      readonly op: 'say'
      readonly durationMS: number
      readonly newcomers: boolean
      readonly buffer: boolean
    })
  | CallCommand
  | { readonly op: 'track'; readonly name: string; readonly count: number }
  | { readonly op: 'untrack'; readonly count: number }
  | { readonly op: 'add'; readonly amount: number }
  /** Runs `command` from inside the next event handler of kind `on` that fires. */
  | { readonly op: 'react'; readonly on: HandlerKind; readonly command: Command }
  | { readonly op: 'throw' }
  | { readonly op: 'stop' }

interface WriteOptions extends Payload {
  readonly count: number
  /** Whether the program waits for the `drain` event when a write returns false. */
  readonly heedsDrain: boolean
  readonly pace?: WriteRate
}

/** Writes at a steady rate instead of in a burst: one write every `everyMs`, cycling through `keys` keys. */
export interface WriteRate {
  readonly everyMs: number
  readonly keys: number
  /** How far the key index advances with each write. Defaults to 1. */
  readonly stride?: number
}

export const handlerKinds = ['know', 'hear', 'change', 'join', 'serve', 'peer:start', 'peer:stop'] as const

export type HandlerKind = (typeof handlerKinds)[number]
