/** The messages between the peers of one type of entities. They are inputs and results of ordinary calls. */
import type { ErrorCode } from '../common/errors.js'
import { entityServicePrefix } from '../work/routing/entity-stats.js'
import type { ErrorRecord } from '../work/wire/error-record.js'

/**
 * `calls` takes all messages. `hosts` takes none: a peer advertises it once it has a store, and withdraws it before it
 * hands its shards over.
 */
export function getServiceNames(type: string): { readonly calls: string; readonly hosts: string } {
  return { calls: entityServicePrefix + type, hosts: `\0entity-host ${type}` }
}

export const RequestKind = { call: 0, locate: 1, listen: 2, isFree: 3, transfer: 4, keys: 5 } as const

/** The methods that each type has for operators. Hosts of 1.2.0 answer that they lack them. */
export const AdminMethod = { read: '\0read', delete: '\0delete' } as const

/** A state on its way to another host: key, version, whether it is kept open, and the encoded state. */
export type TransferredState = readonly [string, number, boolean, Uint8Array]

/**
 * `token` names one ownership of a shard. Once a host has refused a call of that ownership it refuses all later ones,
 * so none overtakes another. `chain` lists the running calls that wait for this one.
 */
export type CallRequest = readonly [
  kind: typeof RequestKind.call,
  token: number,
  key: string,
  method: string,
  chain: readonly string[] | undefined,
  ...args: unknown[],
]

export type EntityRequest =
  | CallRequest
  /** Answered by the token, by the name of another host to ask, or by undefined. */
  | readonly [kind: typeof RequestKind.locate, shard: number, isNested: boolean]
  /** A stream: `true` when the listener is connected, and then encoded events. It ends where events may be missing. */
  | readonly [kind: typeof RequestKind.listen, key: string, token: number]
  /** Without a queue: whether the sender may begin the shard empty. `view` is a hash of the peers that it asks. */
  | readonly [kind: typeof RequestKind.isFree, shard: number, view: number]
  /** Without a queue: the states of a shard from index `at` on. Answered by whether they were accepted. */
  | readonly [
      kind: typeof RequestKind.transfer,
      shard: number,
      token: number,
      at: number,
      total: number,
      states: TransferredState[],
    ]
  /** Answered by a `Reply` with the next stored keys; with none if the host has the other kind of store. */
  | readonly [kind: typeof RequestKind.keys, after: string, limit: number, isInMemory: boolean]

export const ReplyKind = { result: 0, movedReply: 1, threw: 2, failed: 3 } as const

/** A result that is no object may also be sent by itself. */
export type EntityReply =
  | readonly [kind: typeof ReplyKind.result, result: unknown]
  /** The call was not begun. The caller looks for the owner again. */
  | readonly [kind: typeof ReplyKind.movedReply]
  | readonly [kind: typeof ReplyKind.threw, error: ErrorRecord]
  | readonly [kind: typeof ReplyKind.failed, code: ErrorCode, message: string, maybeExecuted: boolean]

export const movedReply: EntityReply = [ReplyKind.movedReply]

/** The reply for a call that was not begun, and must not be repeated. */
export function rejectedReply(code: ErrorCode, message: string): EntityReply {
  return [ReplyKind.failed, code, message, false]
}

/** The reply for a call whose method has run. */
export function failed(code: ErrorCode, message: string): EntityReply {
  return [ReplyKind.failed, code, message, true]
}

/** Names an entity in messages. */
export function entityLabel(type: string, key: string): string {
  return `${type} ${JSON.stringify(key)}`
}

/** Names a method in traces. The key is left out, because it may be private and has many values. */
export function methodTraceName(type: string, method: string): string {
  return `${type}.${method.replace('\0', '')}`
}
