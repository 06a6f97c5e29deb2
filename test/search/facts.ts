import type { Bandwidth } from '../../simulation/world/bandwidth.js'
import type { CallFactData } from './calls/facts.js'
import type { Feature, Limits, NetworkStep, KeyScope } from './plan.js'
import type { WriterIdEvent } from './writer-ids.js'

/** What a program or the operator did or saw. The model knows a run by its facts alone. */
export type Fact = FactData & {
  /** Milliseconds on one clock for all processes. */
  readonly at: number
  /** Number of the process; 0 for the operator. */
  readonly by: number
}

export type FactOf<Kind extends Fact['is']> = Extract<Fact, { readonly is: Kind }>

export type FactData = OperatorFact | MembershipFact | DataFact | CallFactData | WriterIdEvent

/** What the release of a process can do. */
export interface ReleaseCapabilities {
  /** Those of the world that it has. */
  readonly features: readonly Feature[]
  /** That one has no `joined()`, does not know newcomers, and emits no `delete` for a peer that it forgets. */
  readonly isFirstRelease: boolean
  /** Whether it is 1.0.0 or 1.1.0. These keep shared data in logs, and their `stop()` waits for no receipts. */
  readonly isEarlyRelease: boolean
  /** Whether it is 1.6.0 or earlier. These repeat their transfers on low-bandwidth links. */
  readonly lacksPulls: boolean
  /** Whether it is any earlier release. */
  readonly isReleased: boolean
}

type OperatorFact =
  | (ReleaseCapabilities & {
      readonly is: 'launched'
      readonly name: string
      readonly limits: Limits
      readonly listens: boolean
    })
  /** `seeds`: the addresses that the seeds stand for now. `looksUp`: by a name. `wasSilent`: its host was down. */
  | {
      readonly is: 'started'
      readonly seeds: readonly string[]
      readonly looksUp: boolean
      readonly wasSilent: boolean
    }
  /** The operator has called `addPeer`. */
  | { readonly is: 'seeded' }
  | { readonly is: 'killed'; readonly silently: boolean }
  | { readonly is: 'stalled'; readonly ms: number }
  /** The network has a fault. `names`: one side of a partition, both ends of a link, or a deaf machine. */
  | { readonly is: 'disturbed'; readonly how: NetworkStep['op']; readonly names: readonly string[] }
  /** `from`: when the last message arrives that a clog has held back. */
  | { readonly is: 'healed'; readonly from: number }
  /** A dial of this process was rejected. */
  | { readonly is: 'turned away' }
  /** So many dials of one address have failed within `ms`. That is its highest count within `dialWindowMs` so far. */
  | { readonly is: 'dialled'; readonly address: string; readonly count: number; readonly ms: number }
  | { readonly is: 'narrowed'; readonly mtu: number }
  | { readonly is: 'throttled'; readonly names: readonly string[]; readonly bandwidth: Bandwidth }
  /** All processes have answered one poll of the step `catchUp`. */
  | { readonly is: 'compared' }
  | { readonly is: 'skewed' }
  /** The cluster has been free of faults and quiet, and all processes have reported a view. */
  | { readonly is: 'settled' }
  /** How often a real process has crossed each threshold since its last such report. */
  | { readonly is: 'crossed'; readonly counts: Readonly<Record<string, number>> }
  /** An exception that would end the process, or a wait without an end. */
  | { readonly is: 'broke'; readonly how: 'crash' | 'hang'; readonly message: string }

type MembershipFact =
  /** Earlier releases have no `isFounder`. */
  | {
      readonly is: 'joined'
      readonly view: PeerSnapshot
      readonly isComplete: boolean
      readonly isFounder: boolean | undefined
    }
  | { readonly is: 'stopping' | 'stopped' | 'viewed' | 'inspected' | 'polled'; readonly view: PeerSnapshot }
  /** The peer emitted `start`. */
  | { readonly is: 'listening' }
  /** A sum of the view, which shows whether that still changes. */
  | { readonly is: 'summed'; readonly sum: number }
  | { readonly is: 'peer:new' | 'peer:start' | 'peer:forgotten'; readonly peer: string }
  | { readonly is: 'peer:stop'; readonly peer: string; readonly reason: string }
  | { readonly is: 'peer:rejected'; readonly reason: string }
  /** `stop()` has rejected, because some peers did not confirm the last writes. */
  | { readonly is: 'unconfirmed'; readonly message: string }
  /** `stop()` has warned that writes reached no peer. */
  | { readonly is: 'unshared' }
  /** A handler threw on purpose. */
  | { readonly is: 'threw' }
  /** The peer emitted `error`. `isOwn`: with an error that a handler threw on purpose. */
  | { readonly is: 'error'; readonly message: string; readonly isOwn: boolean }

type DataFact =
  | {
      readonly is: 'set'
      readonly space: KeyScope
      readonly key: string
      readonly id: number
      readonly bytes: number
      readonly ttlMs: number
      /** What the writer read for the key before. */
      readonly over: number | undefined
      /** For a default: the time on its writer's clock. */
      readonly defaultAt?: number
    }
  /** `setDefault` has returned. `over` and `read`: what its caller read before and after. */
  | {
      readonly is: 'defaulted'
      readonly key: string
      readonly id: number
      readonly over: number | undefined
      readonly read: number | undefined
    }
  | { readonly is: 'deleted'; readonly space: KeyScope; readonly key: string; readonly over: number | undefined }
  /** A handler reported a key. No `id`: it was deleted or has expired. */
  | {
      readonly is: 'saw'
      readonly space: KeyScope
      readonly peer: string
      readonly key: string
      readonly id: number | undefined
    }
  | {
      readonly is: 'refused'
      readonly op: string
      readonly isShared: boolean
      readonly code: string
      readonly message: string
      readonly keyBytes: number
      readonly bytes: number
      readonly isNested: boolean
    }
  /** A write returned false; `drain` was emitted. */
  | { readonly is: 'held' | 'drained' }
  | {
      readonly is: 'said'
      readonly id: number
      readonly bytes: number
      readonly durationMs: number
      readonly newcomers: boolean
    }
  | { readonly is: 'heard'; readonly peer: string; readonly id: number }
  | { readonly is: 'missed'; readonly peer: string; readonly count: number }
  | { readonly is: 'tracked' | 'untracked'; readonly id: number }
  | { readonly is: 'entered' | 'left'; readonly peer: string; readonly id: number }
  /** The machine of a process that has stopped no longer refuses connections. */
  | { readonly is: 'silenced' }
  | { readonly is: 'added'; readonly amount: number }

/** All that a program can read, with the numbers of the values in place of the values. */
export interface PeerSnapshot {
  readonly live: readonly string[]
  /** By owner, this peer included. */
  readonly keys: ReadonlyMap<string, ReadonlyMap<string, number>>
  readonly beliefs: ReadonlyMap<string, number>
  readonly maps: ReadonlyMap<string, number>
  /** The sum of the maps' `size`. */
  readonly mapSize: number
  /** The peer of each entry. */
  readonly presence: readonly (readonly [id: number, peer: string])[]
  readonly counter: number
  /** Numbers of the values that have changed since a handler received them. */
  readonly altered: readonly number[]
}
