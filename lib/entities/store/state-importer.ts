import type { Caller } from '../../work/client/caller.js'
import { QueueErrorReporter } from '../../work/queues/queue-errors.js'
import type { PeerPort } from '../../peer/port.js'
import type { Placement } from '../placement.js'
import { type EntityRequest, getServiceNames, RequestKind, type TransferredState } from '../wire.js'
import { type EngineOwnershipDeps, writeMarker } from './engine-ownership.js'
import { decodeState, encodeState } from './formats.js'

const requestTimeoutMs = 5_000
/** How long a new host waits for a cluster to respond. Joining can take seconds if there is none. */
const firstContactTimeoutMs = 250
/** Added to the size of each write, which limits the number of small states in flight. */
const writeOverheadBytes = 256

export interface StateImporterDeps extends EngineOwnershipDeps {
  readonly port: PeerPort
  readonly caller: Caller
  readonly placement: Placement
  readonly type: string
}

/**
 * Moves the states that hosts have in memory into a queue. A host keeps a shard until the queue has stored its states,
 * and no host claims that shard in the queue until then.
 */
export class StateImporter {
  readonly #deps: StateImporterDeps
  readonly #errors: QueueErrorReporter
  readonly #firstContactDueAt: number

  constructor(deps: StateImporterDeps) {
    this.#deps = deps
    this.#errors = new QueueErrorReporter(deps.port)
    this.#firstContactDueAt = deps.clock.now() + firstContactTimeoutMs
  }

  /** Whether this peer is still joining a cluster, whose hosts it may not know yet. */
  get isDiscovering(): boolean {
    const { port, clock } = this.#deps
    return !port.hasJoined && (clock.now() < this.#firstContactDueAt || port.state.view.isCopying)
  }

  /** Whether all hosts that may have states in memory confirm that they have none of this shard. Never rejects. */
  async isShardFree(shard: number): Promise<boolean> {
    const { placement, caller, type } = this.#deps
    const ask = (target: string): Promise<boolean> => {
      const request: EntityRequest = [RequestKind.isFree, shard, placement.serversHash]
      return caller
        .request<boolean>(getServiceNames(type).calls, request, { target, timeout: requestTimeoutMs })
        .catch(() => false)
    }
    return (await Promise.all(placement.memoryHosts.map(ask))).every(Boolean)
  }

  /**
   * Stores the states that the queue lacks, and resolves to false if that must be retried. If the queue already has a
   * different state for a key, it keeps that one.
   */
  async import(shard: number, states: readonly TransferredState[]): Promise<boolean> {
    const { values, groups, writes, onError } = this.#deps
    // Wait for all writes even if one fails, so that none is still queued when the retry has succeeded.
    const results = await Promise.allSettled([
      ...(states.some(([, , isKept]) => isKept) ? [writeMarker(values, groups.keptShards, String(shard))] : []),
      ...states.map((state) =>
        writes.run(() => this.#importState(shard, state), state[0].length + state[3].length + writeOverheadBytes),
      ),
    ])
    const failure = results.find((result) => result.status === 'rejected')
    if (failure !== undefined) {
      onError(failure.reason)
      return false
    }
    const count = results.filter((result) => result.status === 'fulfilled' && result.value === 'conflict').length
    if (count > 0) this.#reportConflicts(count)
    return true
  }

  async #importState(shard: number, [key, version, isKept, bytes]: TransferredState): Promise<'stored' | 'conflict'> {
    const { values, groups, events } = this.#deps
    if (isKept) await writeMarker(values, groups.kept(shard), key)
    // The token is lower than that of any owner, so the first one to load the state rewrites it.
    const value = encodeState({ token: 0, state: { version, isKept, bytes } })
    for (let revision = 0; (await values.replace(groups.states, key, revision, value)) === undefined;) {
      const found = await values.get(groups.states, key)
      const stored = found && decodeState(found.bytes).state
      if (stored !== undefined) return Buffer.compare(stored.bytes, bytes) === 0 ? 'stored' : 'conflict'
      revision = found?.revision ?? 0
    }
    events.onStateMerged(shard, key)
    return 'stored'
  }

  #reportConflicts(count: number): void {
    const { type } = this.#deps
    this.#errors.report({
      code: 'ERR_QUEUE',
      subject: `in-memory states of ${type}`,
      cause: `states of ${type} that a host had in memory were discarded, because the queue has others for their keys`,
      remedy: 'give every host its queue before its entities are called, or pass { host: false }',
      lossKind: 'states',
      count,
    })
  }
}
