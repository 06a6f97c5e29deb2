import type { PeerPort } from '../../peer/port.js'
import { isSuccess } from '../../queue/dependencies.js'
import type { JobClaims } from './claims.js'
import type { JobConsumers } from './consumers.js'
import { decodeJob, decodeOutcome, encodeOutcome } from './job.js'
import { cancelledMessage } from './job-call.js'
import type { JobStorage } from './job-storage.js'
import type { JobSettlement } from './settlement.js'
import type { RunningJobLookup } from './running-job-lookup.js'

/**
 * The initial and maximum interval for polling other peers to find out whether a canceled job's handler is still
 * running.
 */
const initialPollIntervalMs = 10
const maxPollIntervalMs = 1_000
const discardedMessage = 'the job was discarded'

export interface CancellationsDeps {
  readonly port: PeerPort
  readonly store: JobStorage
  readonly consumers: JobConsumers
  readonly claims: JobClaims
  readonly settlement: JobSettlement
}

/** Cancels and discards jobs. A cancellation is reported only after its outcome is stored, so a crash can't undo it. */
export class Cancellations {
  /** Unsubscribes from the engine's cancellation notifications. */
  readonly unsubscribe: () => void
  readonly #deps: CancellationsDeps

  constructor(deps: CancellationsDeps) {
    this.#deps = deps
    this.unsubscribe =
      deps.store.engine.control?.onCancel((delivery) => deps.consumers.cancel(delivery)) ?? (() => undefined)
  }

  /** Cancels a job that is waiting, running or a dead letter. Resolves to false if the job is finished or unknown. */
  async cancel(token: string, lookup: RunningJobLookup): Promise<boolean> {
    const { store } = this.#deps
    const { control } = store.engine
    // This engine can't look up jobs, so only the job's worker can find it.
    if (control === undefined) {
      return (
        (await lookup.queryJobWorker({ token, want: 'cancel', isStored: false })) !== undefined || this.discard(token)
      )
    }
    const bytes = await control.cancel(token, this.#encodeAbortedOutcome(cancelledMessage))
    if (bytes === undefined) return this.discard(token)
    this.#dropInput(bytes)
    // Also notify the worker directly, so that its handler has been aborted by the time this resolves. The engine's
    // notification can be late or lost.
    await lookup.queryJobWorker({ token, want: 'cancel', isStored: true }).catch(() => undefined)
    return true
  }

  /**
   * Cancels a job if it is running on this peer or waiting for a slot here. Also stores the cancellation outcome,
   * unless `isStored` says that the requesting peer has already done so. Resolves to whether the job was canceled.
   */
  async cancelLocal(token: string, isStored: boolean): Promise<boolean> {
    const {
      consumers,
      settlement,
      store: { engine },
    } = this.#deps
    const delivery = consumers.findDelivery(token)
    if (delivery === undefined) return false
    if (engine.control === undefined) {
      // Abort the handler first. Otherwise, it could finish and store its own outcome while the cancellation is being
      // stored.
      consumers.cancel(delivery)
      await settlement.settleCancelled(delivery, decodeJob(delivery.bytes))
      return true
    }
    // Check that the cancellation is stored in this peer's own queue. The requesting peer might use a different queue,
    // where another job with the same key has the same token.
    const stored = isStored
      ? engine.outcome(token)
      : engine.control.cancel(token, this.#encodeAbortedOutcome(cancelledMessage))
    if ((await stored) === undefined) return false
    consumers.cancel(delivery)
    return true
  }

  /**
   * If `stored` is a cancellation outcome, returns a promise that resolves once no live peer is running the job's
   * handler, or once `isOver` returns true. Otherwise, returns undefined.
   */
  waitForHandlerExit(token: string, stored: Uint8Array, isOver: () => boolean): Promise<void> | undefined {
    const outcome = isSuccess(stored) ? undefined : decodeOutcome(stored)
    const isCancelled = outcome?.isDone === false && outcome.code === 'ERR_ABORTED'
    return isCancelled && outcome.message === cancelledMessage ? this.#waitUntilReleased(token, isOver) : undefined
  }

  async discard(token: string): Promise<boolean> {
    const discarded = await this.#deps.store.engine.discard(token, this.#encodeAbortedOutcome(discardedMessage))
    if (discarded.kind === 'missing') return false
    if (discarded.bytes !== undefined) this.#dropInput(discarded.bytes)
    return true
  }

  /** Resolves to the number of dead letters discarded. */
  async discardMany(tokens: readonly string[]): Promise<number> {
    const { engine } = this.#deps.store
    if (tokens.length > 0 && engine.discardMany)
      return engine.discardMany(tokens, this.#encodeAbortedOutcome(discardedMessage))
    return (await Promise.all(tokens.map((token) => this.discard(token)))).filter(Boolean).length
  }

  async #waitUntilReleased(token: string, isOver: () => boolean): Promise<void> {
    const { claims, store } = this.#deps
    for (
      let ms = initialPollIntervalMs;
      !isOver() && (await claims.isHeldAnywhere(token));
      ms = Math.min(2 * ms, maxPollIntervalMs)
    ) {
      await store.delay(ms)
    }
  }

  #encodeAbortedOutcome(message: string): Uint8Array {
    const peer = this.#deps.port.name
    return encodeOutcome({ isDone: false, peer, attempt: 0, code: 'ERR_ABORTED', message, record: undefined })
  }

  #dropInput(bytes: Uint8Array): void {
    const job = decodeJob(bytes)
    if (job !== undefined) this.#deps.store.dropBlob(job.input)
  }
}
