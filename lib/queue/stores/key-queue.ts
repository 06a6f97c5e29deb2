import { describeValue } from '../../common/arguments.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineStores, Item, ItemChange, ItemValue } from '../engine.js'
import { getFailureInfo, markUnsent } from '../failures.js'
import type { Semaphore } from '../../common/async/semaphore.js'

const log = createDebug('telepathine:queue')

/**
 * Maximum number of operations (`maxBatchOperations`) and bytes (`maxBatchBytes`) per commit. A larger batch would
 * block the event loop.
 */
const maxBatchOperations = 1_000
const maxBatchBytes = 4 << 20
const maxConflicts = 1_000
/**
 * How long an update can keep hitting revision conflicts before it reserves the key for its next attempt. Without a
 * reservation, a process with lower latency to the server would always win.
 */
const reserveKeyAfterMs = 50
/**
 * Maximum attempts to release a reservation on a key. An attempt is retried if another process has changed the key in
 * the meantime.
 */
const maxReleaseAttempts = 10

/**
 * An operation on one key. `get` resolves to the value, `delete` resolves to whether the key had a value, and `update`
 * resolves to the second element of the array that `apply` returns.
 */
export type Operation =
  | { readonly kind: 'get' | 'delete' }
  | { readonly kind: 'set'; readonly value: ItemValue | undefined }
  | {
      readonly kind: 'update'
      readonly apply: (old: ItemValue | undefined) => readonly [ItemValue | undefined, unknown]
      /** The item as the caller read it earlier, which may be outdated. */
      readonly seen?: Item | undefined
    }

/** The dependencies shared by all key queues of one store. */
export interface StoreDeps {
  readonly engine: EngineStores
  readonly store: string
  readonly clock: Clock
  readonly limit: Semaphore
}

interface PendingOperation {
  readonly operation: Operation
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
}

type OperationResult = { readonly result: unknown } | { readonly error: unknown }

/**
 * The result of applying a batch of operations to a key's value in memory. Callers receive their results only after the
 * engine has confirmed the write.
 */
interface TentativeResult {
  readonly value: ItemValue | undefined
  readonly outcomes: readonly OperationResult[]
}

/**
 * Queues this process's operations on one key, and runs them in batches. A batch applies the waiting operations in
 * order and stores only the final value. They all take effect at the time of that write, or of the read if nothing
 * changes. A new operation therefore never joins a batch in progress, where it could see a value that was read before
 * the operation was called.
 */
export class KeyQueue {
  /** The promise for the most recently added operation. */
  lastOperation: Promise<unknown> = Promise.resolve()
  readonly #deps: StoreDeps
  readonly #key: string
  #pendingOperations: PendingOperation[] = []
  /** How many of the queued operations belong to the current batch, which is committed as one write. */
  #batchSize = 0
  /**
   * How many of the current batch's operations `#applyOperations` applied in its latest run. Undefined if it hasn't run
   * for this batch yet.
   */
  #appliedCount: number | undefined

  /** @param onEmpty called when no operations are left. Operations must not be added after that. */
  constructor(deps: StoreDeps, key: string, onEmpty: () => void) {
    this.#deps = deps
    this.#key = key
    void this.lastOperation.then(() => this.#runAllBatches(onEmpty))
  }

  add(operation: Operation): Promise<unknown> {
    return (this.lastOperation = new Promise((resolve, reject) =>
      this.#pendingOperations.push({ operation, resolve, reject }),
    ))
  }

  async #runAllBatches(onEmpty: () => void): Promise<void> {
    const { limit } = this.#deps
    while (this.#pendingOperations.length > 0) {
      const { operation } = this.#pendingOperations[0] as PendingOperation
      const bytes = operation.kind === 'set' ? (operation.value?.bytes.length ?? 0) : 0
      this.#batchSize = this.#pendingOperations.length
      this.#appliedCount = undefined
      try {
        const acquired = limit.acquire(bytes)
        if (acquired !== undefined) await acquired
      } catch (error) {
        this.#failBatch(error)
        continue
      }
      try {
        await this.#runBatch()
      } catch (error) {
        this.#failBatch(error)
        // Also reject the operations on the store's other keys that are waiting for the semaphore. During an outage,
        // they would otherwise time out one group after another.
        if (isOutage(error)) limit.rejectWaiting(markUnsent(error))
      }
      limit.release(bytes)
    }
    onEmpty()
  }

  async #runBatch(): Promise<void> {
    this.#batchSize = this.#pendingOperations.length
    const { operation } = this.#pendingOperations[0] as PendingOperation
    const { kind } = operation
    if (kind === 'update' && operation.seen !== undefined && this.#batchSize === 1) {
      const { value, outcomes } = this.#applyOperations(operation.seen)
      // Skip the read, and use the item that the caller read earlier for compare-and-set. Only a write verifies that
      // this item is still current, so an update that would change nothing must still read the key.
      if (!isSameValue(value, operation.seen)) {
        const result = await this.#writeChange({ value, revision: operation.seen.revision })
        return result.isDone ? this.#settleOperations(outcomes) : this.#compareAndSet(result.found)
      }
    }
    if (kind === 'set') {
      const { value, outcomes } = this.#applyOperations(undefined)
      await this.#writeChange({ value })
      this.#settleOperations(outcomes)
    } else if (kind === 'delete' && this.#batchSize === 1) {
      this.#settleOperations([{ result: (await this.#writeChange({ value: undefined })).isDone }])
    } else {
      const found = await this.#deps.engine.get(this.#deps.store, this.#key)
      // Reads at the front of the queue don't need to wait for the writes behind them.
      let reads = 0
      while (reads < this.#batchSize && this.#pendingOperations[reads]?.operation.kind === 'get') reads++
      for (const { resolve } of this.#pendingOperations.splice(0, reads)) resolve(found)
      this.#batchSize -= reads
      if (this.#batchSize > 0 && this.#pendingOperations[0]?.operation.kind !== 'set') await this.#compareAndSet(found)
    }
  }

  async #compareAndSet(first: Item | undefined): Promise<void> {
    const { clock } = this.#deps
    const startedAt = Math.floor(clock.wall())
    let hasClaimed = false
    for (let found = first, conflicts = 0; conflicts < maxConflicts; conflicts++) {
      const { value, outcomes } = this.#applyOperations(found)
      if (isSameValue(value, found)) {
        if (hasClaimed) await this.#releaseReservation(startedAt, found)
        return this.#settleOperations(outcomes)
      }
      // All operations queued so far can safely join a retry, because a conflicting write returns a value that was read
      // after this point.
      this.#batchSize = this.#pendingOperations.length
      const claim = conflicts > 0 && clock.wall() - startedAt >= reserveKeyAfterMs ? startedAt : undefined
      const result = await this.#writeChange({ value, revision: found?.revision ?? 0, claim })
      if (result.isDone) {
        // Overwriting an expired value doesn't clear this update's reservation of the key, so release the reservation
        // explicitly.
        if (hasClaimed && found === undefined) await this.#releaseReservation(startedAt)
        return this.#settleOperations(outcomes)
      }
      hasClaimed ||= claim !== undefined
      if (this.#deps.engine.changeInPlace !== undefined) return this.#updateInTransaction()
      found = result.found
    }
    const message = `other processes changed the key ${describeValue(this.#key)} first, ${maxConflicts} times in a row`
    throw new TelepathineError('ERR_BUSY', `${message}: spread the updates over more keys`)
  }

  /**
   * Releases this update's reservation of the key, so that other processes don't have to wait for the reservation to
   * expire. It rewrites the current value unchanged, because only overwriting an unexpired value clears a reservation.
   */
  async #releaseReservation(claim: number, known?: Item): Promise<void> {
    try {
      let found = known ?? (await this.#deps.engine.get(this.#deps.store, this.#key))
      for (let tries = 0; found !== undefined && tries < maxReleaseAttempts; tries++) {
        const result = await this.#writeChange({ value: found, revision: found.revision, claim })
        // If the write is rejected although the revision matches, the key is reserved by another process.
        if (result.isDone || result.found?.revision === found.revision) return
        found = result.found
      }
    } catch (error) {
      // Only log the error, because the operations have already taken effect and the reservation expires automatically.
      log('%O', error)
    }
  }

  /**
   * Applies the operations inside the write transaction. Writers to a directory queue are serialized, so
   * compare-and-set would always lose to a busy process.
   */
  async #updateInTransaction(): Promise<void> {
    let outcomes: readonly OperationResult[] = []
    this.#batchSize = this.#pendingOperations.length
    await this.#deps.engine.changeInPlace?.(this.#deps.store, this.#key, (found) => {
      const draft = this.#applyOperations(found)
      outcomes = draft.outcomes
      return isSameValue(draft.value, found) ? undefined : { value: draft.value }
    })
    this.#settleOperations(outcomes)
  }

  #writeChange(change: ItemChange): ReturnType<EngineStores['change']> {
    return this.#deps.engine.change(this.#deps.store, this.#key, change)
  }

  /**
   * Handles a failed batch by rejecting the writes that were sent. The batch's other operations had no effect. After a
   * transient failure they are retried in the next batch, and otherwise they are rejected with `maybeExecuted: false`.
   */
  #failBatch(error: unknown): void {
    const [{ isTransient }, forUnsent] = [getFailureInfo(error), markUnsent(error)]
    const kept: PendingOperation[] = []
    this.#pendingOperations.splice(0, this.#batchSize).forEach((waiting, at) => {
      if (at < (this.#appliedCount ?? Infinity) && waiting.operation.kind !== 'get') waiting.reject(error)
      else if (isTransient) kept.push(waiting)
      else waiting.reject(forUnsent)
    })
    this.#pendingOperations = kept.concat(this.#pendingOperations)
  }

  #applyOperations(found: ItemValue | undefined): TentativeResult {
    const outcomes: OperationResult[] = []
    let value = found
    let bytes = 0
    for (const { operation } of this.#pendingOperations.slice(0, Math.min(this.#batchSize, maxBatchOperations))) {
      if (operation.kind === 'update') {
        try {
          const [next, result] = operation.apply(value)
          value = next
          outcomes.push({ result })
        } catch (error) {
          outcomes.push({ error })
        }
      } else {
        outcomes.push({ result: operation.kind === 'delete' ? value !== undefined : value })
        if (operation.kind !== 'get') value = operation.kind === 'set' ? operation.value : undefined
      }
      if ((bytes += value?.bytes.length ?? 0) >= maxBatchBytes) break
    }
    this.#appliedCount = outcomes.length
    return { value, outcomes }
  }

  #settleOperations(outcomes: readonly OperationResult[]): void {
    this.#pendingOperations.splice(0, outcomes.length).forEach(({ resolve, reject }, at) => {
      const outcome = outcomes[at] as OperationResult
      if ('error' in outcome) reject(outcome.error)
      else resolve(outcome.result)
    })
  }
}

/** Whether an operation failed in a way that the operations waiting for it would fail too. */
export function isOutage(error: unknown): boolean {
  return errorCodeOf(error) === 'ERR_QUEUE' && !getFailureInfo(error).isTransient
}

function isSameValue(one: ItemValue | undefined, other: ItemValue | undefined): boolean {
  if (one === undefined || other === undefined) return one === other
  return one.expiresAt === other.expiresAt && Buffer.compare(one.bytes, other.bytes) === 0
}
