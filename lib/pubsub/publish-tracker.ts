import { createRefTimers } from '../common/async/timers.js'
import { deferred } from '../common/async/wait.js'
import { awaited } from '../common/time/clock.js'
import type { PeerPort } from '../peer/port.js'

/** The maximum time that `publish` waits for its message to be sent. */
const publishTimeoutMs = 5_000
const pollIntervalMs = 2

/** The messages published in one event loop iteration. */
interface PublishedBatch {
  readonly dueAt: number
  readonly resolve: () => void
}

/**
 * Lets publishers wait until their messages have left the process. A single polling loop serves all waiting publishers.
 */
export class PublishTracker {
  readonly #port: PeerPort
  #currentBatch: { readonly sent: Promise<void>; readonly steps: (() => void)[] } | undefined
  /**
   * The batches that are waiting to be sent, oldest first. `#polledBatches` are the ones being polled now, and
   * `#queuedBatches` were published after that polling started.
   */
  #polledBatches: PublishedBatch[] = []
  #queuedBatches: PublishedBatch[] = []
  #isPolling = false
  #hasStopped = false
  /** Whether a queued batch contains a message that was published before the peer had joined. */
  #hasPreJoinMessage = false

  constructor(port: PeerPort) {
    this.#port = port
    port.observe({
      started: () => (this.#hasStopped = false),
      stopping: () => (this.#hasStopped = true),
      startCancelled: () => (this.#hasStopped = true),
    })
  }

  /**
   * Resolves when all events published so far have been sent, or after `publishTimeoutMs` with a warning. The `step`
   * callback runs first, at the end of this event loop iteration.
   */
  add(step: () => void): Promise<void> {
    const { clock, hasJoined } = this.#port
    if (this.#currentBatch === undefined) {
      const { promise, resolve } = deferred()
      const steps: (() => void)[] = []
      clock.soon(() => {
        this.#currentBatch = undefined
        for (const each of steps) each()
        this.#hasPreJoinMessage ||= !hasJoined
        this.#queuedBatches.push({ dueAt: clock.now() + publishTimeoutMs, resolve })
        if (!this.#isPolling) this.#startPolling()
      })
      this.#currentBatch = { sent: awaited(clock, promise), steps }
    }
    this.#currentBatch.steps.push(step)
    return this.#currentBatch.sent
  }

  #startPolling(): void {
    const { clock } = this.#port
    this.#polledBatches = this.#queuedBatches
    this.#queuedBatches = []
    const last = this.#polledBatches.at(-1)
    this.#isPolling = last !== undefined
    if (last === undefined) return
    const isUnsent = this.#hasPreJoinMessage ? this.#trackByReceipts(last.dueAt) : this.#port.trackUnsentEvents()
    this.#hasPreJoinMessage = false
    const poll = (): void => {
      if (isUnsent()) this.#expireOverdueBatches()
      else for (const { resolve } of this.#polledBatches.splice(0)) resolve()
      if (this.#polledBatches.length === 0) this.#startPolling()
      else createRefTimers(clock).after(pollIntervalMs, poll)
    }
    // Defer the first poll, because connections aren't flushed until the next event loop iteration.
    clock.soon(poll)
  }

  /**
   * Returns a polling function for messages that were published before the peer joined. The function returns true while
   * they are still undelivered. Such messages aren't broadcast, so only receipts (acknowledgments) show that the other
   * peers have fetched them.
   */
  #trackByReceipts(dueAt: number): () => boolean {
    const port = this.#port
    let hasAsked = false
    let isReplicated = false
    return () => {
      if (!hasAsked && (port.hasJoined || (this.#hasStopped && !port.isStarting))) {
        hasAsked = true
        port.whenReplicated(dueAt, () => (isReplicated = port.clock.now() < dueAt))
      }
      return !isReplicated
    }
  }

  #expireOverdueBatches(): void {
    const { clock, reporter, peer, hasJoined } = this.#port
    const now = clock.now()
    const kept = this.#polledBatches.findIndex(({ dueAt }) => dueAt > now)
    if (kept === 0) return
    const cause = `${peer.name} has not sent a published message to all peers within ${publishTimeoutMs} ms`
    const remedy = hasJoined ? 'publish less, or look for a blocked peer' : 'start the peer, and await joined() first'
    reporter.report({ code: 'ERR_TIMEOUT', subject: `publish ${hasJoined}`, cause, remedy })
    for (const { resolve } of this.#polledBatches.splice(0, kept < 0 ? Infinity : kept)) resolve()
  }
}
