import type { OutcomeListener } from '../engine.js'
import { markUnsent } from '../failures.js'
import { createBatchedFunction, type PendingCall, CallQueue } from './calls.js'
import { isReadOnlyError, withReadOnlyFallback } from './connection.js'
import type { JobLookups } from './lookups.js'
import type { BatchParticipant, BatchRunner } from './batch-runner.js'
import { hexToBytes, type Hex, type BatchArguments, type BatchEvents } from './wire.js'

/** Maximum number of watched jobs whose outcomes one batch reads. */
const maxWatchReadsPerBatch = 5_000

/**
 * Reads and watches job outcomes. A watched job is checked once a second, and whenever the process that ran it sends a
 * change notification.
 */
export class OutcomeReader implements BatchParticipant {
  readonly #runner: BatchRunner
  readonly #watches = new Map<string, Set<OutcomeListener>>()
  /** Watched jobs that may have an outcome. */
  readonly #tokensToCheck = new Set<string>()
  readonly #pendingReads = new CallQueue<string, Uint8Array | undefined>()
  #sentReads: readonly PendingCall<string, Uint8Array | undefined>[] = []
  /** Reads an outcome outside of a batch, because a read-only server rejects every batch. */
  readonly #readDirectly: (token: string) => Promise<Uint8Array | undefined>
  #hasSentWatches = false
  #isPollingDirectly = false

  constructor(runner: BatchRunner, select: JobLookups['outcomes']) {
    this.#runner = runner
    this.#readDirectly = createBatchedFunction(select)
  }

  get hasPendingWork(): boolean {
    return this.#tokensToCheck.size > 0 || !this.#pendingReads.isEmpty
  }

  read(token: string): Promise<Uint8Array | undefined> {
    this.#runner.request()
    return withReadOnlyFallback(this.#pendingReads.add(token), () => this.#readDirectly(token))
  }

  /** Registers a listener without reading the outcome yet. Returns a function that removes the listener. */
  watch(token: string, listener: OutcomeListener): () => void {
    const listeners = this.#watches.get(token) ?? new Set()
    this.#watches.set(token, listeners.add(listener))
    return () => {
      if (!listeners.delete(listener) || listeners.size > 0) return
      this.#watches.delete(token)
      this.#tokensToCheck.delete(token)
    }
  }

  /** Schedules a read for a watched job, because it may have an outcome now. */
  wake(token: string): void {
    if (!this.#watches.has(token)) return
    this.#tokensToCheck.add(token)
    this.#runner.request()
  }

  wakeAll(): void {
    for (const token of this.#watches.keys()) this.#tokensToCheck.add(token)
  }

  addToBatch(args: BatchArguments): (events: BatchEvents) => void {
    const sent = (this.#sentReads = this.#pendingReads.take())
    const watched = new Set<string>()
    for (const token of this.#tokensToCheck) {
      this.#tokensToCheck.delete(token)
      if (watched.add(token).size === maxWatchReadsPerBatch) break
    }
    this.#hasSentWatches = watched.size > 0
    args.reads = [...watched, ...sent.map(({ item }) => item)]
    return ({ outcome = [], settled = [] }) => {
      const found = new Map(outcome)
      this.#pendingReads.putBack(sent.filter(({ item }) => found.get(item) === null))
      for (const { item, resolve } of sent) {
        const hex = found.get(item)
        if (hex !== null) resolve(hex === undefined ? undefined : hexToBytes(hex))
      }
      for (const token of watched) this.#notifyWatchers(token, found.get(token))
      if (this.#watches.size === 0) return
      // Notify the watchers of the jobs that this batch finished. Their outcomes are in the batch's arguments, so no
      // read is needed.
      const stored = new Map(args.changes?.map((change) => [change.token, 'outcome' in change ? change.outcome : null]))
      for (const [token] of settled) if (!watched.has(token)) this.#notifyWatchers(token, stored.get(token))
    }
  }

  onBatchFailed(error: unknown): void {
    this.#pendingReads.fail(this.#sentReads, markUnsent(error))
    if (isReadOnlyError(error) && this.#hasSentWatches && !this.#isPollingDirectly) void this.#pollDirectly()
  }

  /**
   * Reads the outcomes of all watched jobs outside of a batch. Used when the server is a read-only replica, which
   * rejects batches but still receives new outcomes. If this fails, the next reconciliation retries it.
   */
  async #pollDirectly(): Promise<void> {
    this.#isPollingDirectly = true
    this.#tokensToCheck.clear()
    const reads = Array.from(this.#watches, async ([token, listeners]) => {
      const outcome = await this.#readDirectly(token)
      if (outcome !== undefined) for (const listener of listeners) listener(outcome)
    })
    await Promise.allSettled(reads)
    this.#isPollingDirectly = false
  }

  #notifyWatchers(token: string, outcome: Hex | null | undefined): void {
    if (outcome === null) this.wake(token)
    else if (outcome !== undefined) for (const listener of this.#watches.get(token) ?? []) listener(hexToBytes(outcome))
  }
}
