import type { Threshold } from '../../lib/common/pure/thresholds.js'
import type { Bandwidth } from '../../simulation/world/bandwidth.js'
import type { Conditions } from '../../simulation/world/conditions.js'
import type { CallCommand, CallLimits } from './calls/plan.js'
import type { Rule } from './model/rules.js'
import type { Payload } from './values.js'

/** One run of the search, as plain JSON. Any step can be left out, and the rest is still a plan. */
export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}

/** What stays the same during a run. */
export interface World {
  /** Seed of the random numbers of the network and the peers. */
  readonly seed: number
  readonly features: readonly Feature[]
  readonly pace: keyof typeof timingPresets
  readonly udp: boolean
  /** Whether simulated peers have certificates, and so sign their logs. */
  readonly signed?: boolean
  readonly latencyMs: readonly [number, number]
  /** Each process takes one of these. */
  readonly profiles: readonly Limits[]
  readonly deletionMS: number
  readonly calls: CallLimits
  /** Inner thresholds that differ from the real ones. */
  readonly thresholds: Readonly<Partial<Record<Threshold, number>>>
  /** Rules that peers of earlier releases may break. Set by switches. */
  readonly excusedInReleases?: readonly Rule[]
}

export const features = ['keys', 'beliefs', 'events', 'calls', 'maps', 'presence', 'counters'] as const

export type Feature = (typeof features)[number]

/** Options of the peers, and how many times longer than by default they may take to notice something. */
export const timingPresets = {
  local: { options: { preset: 'local' }, slowness: 1 },
  lan: { options: {}, slowness: 1 },
  wan: { options: { preset: 'wan' }, slowness: 3 },
  // few enough heartbeats to simulate each of 60 days
  slow: { options: { heartbeatIntervalMS: 60_000, gossipIntervalMS: 120_000 }, slowness: 120 },
} as const

/** The `timeoutMS` of each stop, times the slowness. */
export const stopTimeoutMs = 10_000
/** The time in which peers that reach each other agree, times the slowness. */
export const agreementMs = 15_000
/** The smallest MTU that peers must work with. */
export const minMtu = 1_280
/** Failed dials are counted over this time, at every pace. */
export const dialWindowMs = 10_000

/** The options that can differ between the peers of a cluster. */
export interface Limits {
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
  readonly maxStateBytes: number
  /** Earlier releases do not have it. */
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

/** What the operator does. A step for a machine in the wrong state does nothing. */
export type Step =
  | StartStep
  /** `drain` stops the dispatcher first. `vanish` takes the host down too, so that no connection is closed. */
  | { readonly op: 'end'; readonly machine: number; readonly how: 'stop' | 'drain' | 'kill' | 'vanish' }
  /** `stop()`, and after `ms` `start()` on the same object. */
  | { readonly op: 'cycle'; readonly machine: number; readonly ms: number }
  | { readonly op: 'run'; readonly machine: number; readonly command: Command }
  | { readonly op: 'wait'; readonly ms: number }
  /** Waits for `joined()` of all processes. */
  | { readonly op: 'ready' }
  /** Ends all faults, waits until the cluster is quiet, and reads every process. */
  | { readonly op: 'settle' }
  /** Reads every process, and ends no fault. */
  | { readonly op: 'inspect' }
  /** Ends all paced writes, and polls the processes until their copies are current or overdue. Ends no fault. */
  | { readonly op: 'catchUp' }
  /** Processes on `count` machines, from `first` on, join through `seed` and stop, one after the other. */
  | { readonly op: 'visit'; readonly first: number; readonly count: number; readonly seed: number }
  | { readonly op: 'stall'; readonly machine: number; readonly ms: number }
  /** All machines sleep, which costs no CPU time however long it lasts. */
  | { readonly op: 'suspend'; readonly ms: number }
  | NetworkStep

export interface StartStep {
  readonly op: 'start'
  readonly machine: number
  /** Machines, or one host name that stands for all machines with a process. */
  readonly seeds: readonly number[] | 'name'
  readonly profile: number
  /** Whether the program has handlers for keys and maps. Without them the peer takes other paths. */
  readonly listens: boolean
  /** Index of an earlier release, for runs beside some. */
  readonly release?: number
  /** The peer's option. It is never passed to an earlier release. */
  readonly counterHandoff?: boolean
}

/** Faults that only a simulation has. */
export type NetworkStep =
  /** With `reject`, each side rejects the dials of the other, as if it had another key. */
  | { readonly op: 'partition' | 'reject'; readonly machines: readonly number[] }
  /** Look-ups of the seed name fail. */
  | { readonly op: 'lookups' }
  | { readonly op: 'link'; readonly from: number; readonly to: number; readonly changes: Partial<Conditions> }
  | { readonly op: 'clog'; readonly from: number; readonly to: number; readonly ms: number }
  | { readonly op: 'weather'; readonly changes: Partial<Conditions> }
  /** The machine receives nothing, and can still send. */
  | { readonly op: 'deafen'; readonly machine: number }
  /** All links get an MTU of `mtuMin` or more, except for what the `spared` machines send. That excuses no rule. */
  | { readonly op: 'narrow'; readonly mtu: number; readonly spared?: readonly number[] }
  /** Each of the machines gets a narrow link. That excuses only delays. */
  | { readonly op: 'throttle'; readonly machines: readonly number[]; readonly bandwidth: Bandwidth }
  | { readonly op: 'heal' }
  | { readonly op: 'skew'; readonly machine: number; readonly ms: number }

/** Where a key is: among the peer's own, in a shared map, or among those that all peers believe. */
export type KeyScope = 'keys' | 'maps' | 'beliefs'

/** What a program does. With a `count`, it repeats that until the first refusal, and numbers the keys. */
export type Command =
  | (WriteOptions & { readonly op: 'set'; readonly space: KeyScope; readonly key: string; readonly ttlMs?: number })
  /** `setDefault` of a map. A release without it does nothing. */
  | (WriteOptions & { readonly op: 'default'; readonly space: 'maps'; readonly key: string })
  | {
      readonly op: 'delete'
      readonly space: KeyScope
      readonly key: string
      readonly count: number
      /** Leaves out keys that this process cannot read. */
      readonly ifPresent?: boolean
    }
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
  /** Runs a command inside the next handler of a kind. */
  | { readonly op: 'react'; readonly on: HandlerKind; readonly command: Command }
  | { readonly op: 'throw' }
  | { readonly op: 'stop' }

interface WriteOptions extends Payload {
  readonly count: number
  /** Whether the program waits for `drain` when a write returns false. */
  readonly heedsDrain: boolean
  readonly pace?: WriteRate
}

/** A steady load in place of a burst: one write in each interval, to so many keys in turn. */
export interface WriteRate {
  readonly everyMs: number
  readonly keys: number
  /** The distance from one key to the next; default 1. */
  readonly stride?: number
}

export const handlerKinds = ['know', 'hear', 'change', 'join', 'serve', 'peer:start', 'peer:stop'] as const

export type HandlerKind = (typeof handlerKinds)[number]
