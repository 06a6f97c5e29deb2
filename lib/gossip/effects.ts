import type { RejectionCode } from '../common/pure/rejection-code.js'
import type { OmissionCause } from './state/omissions.js'

/**
 * The actions that the host must perform after a call to {@link Gossip}, in this order: update the connections, send
 * the messages in the given order, and deliver the internal events (`notices`).
 */
export interface Effects {
  /** Messages to other peers. */
  readonly sends: Send[]
  /** Internal events that describe changes the user can observe. */
  readonly notices: Notice[]
  /** The names of all peers that need an open connection, or undefined if they haven't changed. */
  links: readonly string[] | undefined
  /** Peers to disconnect from, because they died or left. */
  readonly drops: string[]
}

/** One message. `to` is the name of a peer, or a seed as the user gave it. */
export interface Send {
  readonly to: string
  /**
   * A `datagram` can be lost, and is limited to `maxDatagramBytes`. A `stream` message uses the shared connection,
   * which is opened if necessary.
   */
  readonly via: 'datagram' | 'stream'
  /** The buffers that make up the message. Don't modify them, because other sends might share them. */
  readonly parts: readonly Uint8Array[]
  /** Whether the message belongs to the initial sync or to anti-entropy. Other messages are never compressed. */
  readonly isRepair: boolean
}

/** Why a peer stopped: `left` if it shut down, or `failed` if it was declared dead. */
export type StopReason = 'left' | 'failed'

/**
 * A key has a new value. `deadline` is its expiry time on the same clock as `now`, or undefined if it doesn't expire.
 */
export interface SetNotice {
  readonly kind: 'set'
  readonly peer: string
  readonly key: string
  readonly value: Uint8Array
  readonly deadline: number | undefined
}

/** A key was deleted, or the log that contained it was removed. */
export interface DeleteNotice {
  readonly kind: 'delete'
  readonly peer: string
  readonly key: string
}

/** A key's TTL has expired. `value` is its last value. */
export interface ExpiredNotice {
  readonly kind: 'expired'
  readonly peer: string
  readonly key: string
  readonly value: Uint8Array
  readonly deadline: number
}

/** An internal event that describes a change the user can observe. Values are still encoded. */
export type Notice =
  | SetNotice
  | DeleteNotice
  | ExpiredNotice
  | {
      readonly kind: 'event'
      readonly peer: string
      readonly event: string
      readonly value: Uint8Array
      /** The event's sequence number among its sender's events. */
      readonly sequence?: number
    }
  | { readonly kind: 'missed'; readonly peer: string; readonly count: number }
  | { readonly kind: 'peer:new'; readonly peer: string; readonly incarnation: number; readonly metadata: Uint8Array }
  | { readonly kind: 'peer:start'; readonly peer: string }
  | { readonly kind: 'peer:stop'; readonly peer: string; readonly reason: StopReason }
  | { readonly kind: 'peer:forgotten'; readonly peer: string }
  | { readonly kind: 'suspected'; readonly peer: string; readonly by: string }
  | { readonly kind: 'trusted'; readonly peer: string }
  | { readonly kind: 'rejected'; readonly from: string; readonly reason: string; readonly code: RejectionCode }
  | { readonly kind: 'drain' }
  /**
   * Layers can stop waiting for the initial sync, because it has finished or has stalled for a few seconds. This is
   * when `hasJoined` becomes true, whereas `joined()` waits for `synced`.
   */
  | { readonly kind: 'joined' }
  /** This peer is complete: it has received the state that the cluster had when it arrived, or has founded one. */
  | { readonly kind: 'synced' }
  /** This peer found no cluster to copy, and founded one. `unanswered` lists the seeds that never responded. */
  | { readonly kind: 'founded'; readonly unanswered: readonly string[] }
  /**
   * The peer `by` didn't store some entries of `owner`'s log, because they exceed its size limit, `limit`. The local
   * peer is either `by` or `owner`.
   */
  | {
      readonly kind: 'incomplete'
      readonly owner: string
      readonly by: string
      readonly cause: OmissionCause
      readonly limit: number
    }
  /** This peer didn't store a key because it exceeds a size limit. `head` contains the first bytes of its value. */
  | { readonly kind: 'omitted'; readonly key: string; readonly head: Uint8Array }
  /** A peer is back in the same incarnation, after more than an hour without contact. */
  | { readonly kind: 'reunited'; readonly peer: string; readonly apartMs: number }
