import type { RejectionCode } from '../../lib/common/pure/rejection-code.js'
import type { Bandwidth } from '../../simulation/world/bandwidth.js'
import type { CallFactData } from './calls/facts.js'
import type { Limits, NetworkStep, KeyScope } from './plan.js'
import type { WriterIdEvent } from './writer-ids.js'

/**
 * An action or observation reported by a test program, or by the operator (the code that executes a plan). Facts are
 * the only input to the model that checks the guarantees.
 */
export type Fact = FactData & {
  /** The time in milliseconds, on a clock that all processes share. */
  readonly at: number
  /** The number of the process that reported the fact, or 0 if the operator did. */
  readonly by: number
}

export type FactOf<Kind extends Fact['is']> = Extract<Fact, { readonly is: Kind }>

export type FactData = OperatorFact | MembershipFact | DataFact | CallFactData | WriterIdEvent

type OperatorFact =
  | {
      readonly is: 'launched'
      readonly name: string
      readonly limits: Limits
      readonly listens: boolean
      readonly isOtherRelease: boolean
    }
  /**
   * The peer was started. `seeds` lists the addresses that its seeds currently resolve to, `looksUp` is true if its
   * seed is a hostname, and `wasSilent` is true if its host was down until now.
   */
  | {
      readonly is: 'started'
      readonly seeds: readonly string[]
      readonly looksUp: boolean
      readonly wasSilent: boolean
    }
  /** The test called `addPeer` on a peer. */
  | { readonly is: 'seeded' }
  | { readonly is: 'killed'; readonly silently: boolean }
  | { readonly is: 'stalled'; readonly ms: number }
  /**
   * A network fault started. Depending on `how`, `names` lists the peers on one side of a partition, the peers at both
   * ends of a link, or the peer that can't receive.
   */
  | { readonly is: 'disturbed'; readonly how: NetworkStep['op'] | 'dnsOutage'; readonly names: readonly string[] }
  /** All network faults were removed. Messages that a `clog` step delayed can keep arriving until time `from`. */
  | { readonly is: 'healed'; readonly from: number }
  /** One of this process's connection attempts was rejected. */
  | { readonly is: 'turned away' }
  /**
   * `count` connection attempts to one address failed within `ms`. This is reported whenever the count within the last
   * `dialWindowMs` reaches a new peak.
   */
  | { readonly is: 'dialled'; readonly address: string; readonly count: number; readonly ms: number }
  | { readonly is: 'narrowed'; readonly mtu: number }
  | { readonly is: 'throttled'; readonly names: readonly string[]; readonly bandwidth: Bandwidth }
  /** All processes have reported their state for one poll of a `catchUp` step. */
  | { readonly is: 'compared' }
  /** All processes have reported their state for one poll of a `keepUp` step. */
  | { readonly is: 'sampled'; readonly limitMs: number }
  | { readonly is: 'skewed' }
  /** The cluster has no faults and has stopped changing, and every process has reported its state. */
  | { readonly is: 'settled' }
  /**
   * How often a real (not simulated) process exceeded each of the library's internal `thresholds` since its previous
   * report.
   */
  | { readonly is: 'crossed'; readonly counts: Readonly<Record<string, number>> }
  /** An exception occurred that would have terminated the process, or a wait timed out. */
  | { readonly is: 'broke'; readonly how: 'crash' | 'hang'; readonly message: string }

type MembershipFact =
  /** `joined()` resolved. */
  | {
      readonly is: 'joined'
      readonly view: PeerSnapshot
      readonly isComplete: boolean
      readonly isFounder: boolean
    }
  /** `joined()` rejected, and the peer keeps trying. `timeout` is the option that the call had, if any. */
  | {
      readonly is: 'unjoined'
      readonly code: 'ERR_DENIED' | 'ERR_TIMEOUT'
      readonly timeout: number | undefined
      readonly isComplete: boolean
    }
  | { readonly is: 'stopping' | 'stopped' | 'viewed' | 'inspected' | 'polled'; readonly view: PeerSnapshot }
  /** The peer emitted `start`. */
  | { readonly is: 'listening' }
  /** A checksum of the process's {@link PeerSnapshot}, used to detect whether its state is still changing. */
  | { readonly is: 'summed'; readonly sum: number }
  | { readonly is: 'peer:new' | 'peer:start' | 'peer:forgotten'; readonly peer: string }
  | { readonly is: 'peer:stop'; readonly peer: string; readonly reason: string }
  | { readonly is: 'peer:rejected'; readonly code: RejectionCode | undefined; readonly reason: string }
  /** `stop()` rejected because some peers didn't confirm the last writes. */
  | { readonly is: 'unconfirmed'; readonly message: string }
  /** `stop()` warned that some writes didn't reach any peer. */
  | { readonly is: 'unshared' }
  /** An event handler in the test program threw on purpose. */
  | { readonly is: 'threw' }
  /** The peer emitted `error`. `isOwn` is true if a handler threw that error on purpose. */
  | { readonly is: 'error'; readonly message: string; readonly isOwn: boolean }

type DataFact =
  | {
      readonly is: 'set'
      readonly space: KeyScope
      readonly key: string
      readonly id: number
      readonly bytes: number
      readonly ttlMs: number
      /** The ID of the key's previous value, which the writer read just before this write. */
      readonly over: number | undefined
      /** The time on the writer's clock. It is only set for `setDefault` writes. */
      readonly defaultAt?: number
    }
  /**
   * Reported when a `setDefault` call returns. Every test value has a unique ID: `id` identifies the default value,
   * `over` the key's value before the call, and `read` its value after the call.
   */
  | {
      readonly is: 'defaulted'
      readonly key: string
      readonly id: number
      readonly over: number | undefined
      readonly read: number | undefined
    }
  | { readonly is: 'deleted'; readonly space: KeyScope; readonly key: string; readonly over: number | undefined }
  /**
   * An event handler reported a change to a key. `id` identifies the new value, and is undefined if the key was deleted
   * or has expired.
   */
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
  /** A write returned false (`held`), or the peer emitted `drain` (`drained`). */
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
  /** The machine of a stopped process went down, so it now ignores connections instead of refusing them. */
  | { readonly is: 'silenced' }
  | { readonly is: 'added'; readonly amount: number }

/** Everything that a test program can read from its peer, with each value replaced by its ID. */
export interface PeerSnapshot {
  readonly live: readonly string[]
  /** The per-peer keys by owner, including this peer's own. */
  readonly keys: ReadonlyMap<string, ReadonlyMap<string, number>>
  readonly beliefs: ReadonlyMap<string, number>
  readonly maps: ReadonlyMap<string, number>
  /** The sum of the `size` properties of all maps. */
  readonly mapSize: number
  /** Each presence entry's ID and peer. */
  readonly presence: readonly (readonly [id: number, peer: string])[]
  readonly counter: number
  /** The IDs of values that were modified after a handler received them. */
  readonly altered: readonly number[]
}
