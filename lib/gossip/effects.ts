import type { RejectionCause } from '../common/pure/rejection-cause.js'
import type { OmissionCause } from './state/omissions.js'

/**
 * What the host has to do after a call to {@link Gossip}, in this order: update links, send messages in the given
 * order, deliver notices.
 */
export interface Effects {
  /** Messages to other peers. */
  readonly sends: Send[]
  /** Changes that the user can observe. */
  readonly notices: Notice[]
  /** Names of all peers that need an open connection. Undefined: no change. */
  links: readonly string[] | undefined
  /** Peers to disconnect from, because they died or left. */
  readonly drops: string[]
}

/** One message. `to` is the name of a peer, or a seed as the user gave it. */
export interface Send {
  readonly to: string
  /**
   * `datagram`: can be lost, at most `maxDatagramBytes`. `stream`: over the shared connection, which is opened if
   * necessary.
   */
  readonly via: 'datagram' | 'stream'
  /** Parts to be sent as one message. They must not be changed, because other sends can share them. */
  readonly parts: readonly Uint8Array[]
  /** Whether the message belongs to the initial sync or to a repair, which are the only ones that may be compressed. */
  readonly isRepair: boolean
}

/** Why a peer stopped: `left` if it shut down, or `failed` if it was declared dead. */
export type StopReason = 'left' | 'failed'

/** A key has a new value. `deadline` is on the clock of `now`; undefined: the key does not expire. */
export interface SetNotice {
  readonly kind: 'set'
  readonly peer: string
  readonly key: string
  readonly value: Uint8Array
  readonly deadline: number | undefined
}

/** A key was deleted, or its log was dropped. */
export interface DeleteNotice {
  readonly kind: 'delete'
  readonly peer: string
  readonly key: string
}

/** The lifetime of a key has ended. `value` was its last value. */
export interface ExpiredNotice {
  readonly kind: 'expired'
  readonly peer: string
  readonly key: string
  readonly value: Uint8Array
  readonly deadline: number
}

/** A change that the user can observe. Values are still encoded. */
export type Notice =
  | SetNotice
  | DeleteNotice
  | ExpiredNotice
  | {
      readonly kind: 'event'
      readonly peer: string
      readonly event: string
      readonly value: Uint8Array
      /** The event's number among the events of its sender. */
      readonly sequence?: number
    }
  | { readonly kind: 'missed'; readonly peer: string; readonly count: number }
  | { readonly kind: 'peer:new'; readonly peer: string; readonly incarnation: number; readonly metadata: Uint8Array }
  | { readonly kind: 'peer:start'; readonly peer: string }
  | { readonly kind: 'peer:stop'; readonly peer: string; readonly reason: StopReason }
  | { readonly kind: 'peer:forgotten'; readonly peer: string }
  | { readonly kind: 'suspected'; readonly peer: string; readonly by: string }
  | { readonly kind: 'trusted'; readonly peer: string }
  | { readonly kind: 'rejected'; readonly from: string; readonly reason: string; readonly cause: RejectionCause }
  | { readonly kind: 'drain' }
  /** This peer has joined: it holds what the cluster held when it came, or is alone. */
  | { readonly kind: 'joined' }
  /** This peer has found no cluster to copy. `unanswered` are the seeds that it has waited for in vain. */
  | { readonly kind: 'founded'; readonly unanswered: readonly string[] }
  /** The peer `by` has left out entries of `owner`, which exceed its `limit`. One of the two is this peer. */
  | {
      readonly kind: 'incomplete'
      readonly owner: string
      readonly by: string
      readonly cause: OmissionCause
      readonly limit: number
    }
  /** A key was left out here. */
  | { readonly kind: 'omitted'; readonly key: string; readonly head: Uint8Array }
  /** A peer is back in the same incarnation, after more than an hour without contact. */
  | { readonly kind: 'reunited'; readonly peer: string; readonly apartMs: number }
