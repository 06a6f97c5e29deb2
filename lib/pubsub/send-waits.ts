import { keepingAlive } from '../common/async/timers.js'
import { deferred } from '../common/async/wait.js'
import { awaited } from '../common/time/clock.js'
import type { PeerPort } from '../peer/port.js'

/** The longest wait of `publish`. */
const waitMsMax = 5_000
const pollMs = 2

/** The messages of one turn of the event loop. */
interface PublishedBatch {
  readonly dueAt: number
  readonly resolve: () => void
}

/** Lets publishers wait until their messages have left the process. One check at a time covers all that wait. */
export class SendWaits {
  readonly #port: PeerPort
  #turn: { readonly sent: Promise<void>; readonly steps: (() => void)[] } | undefined
  /** The batches that the present check covers, and those that have come since. Both are ordered by age. */
  #covered: PublishedBatch[] = []
  #later: PublishedBatch[] = []
  #isChecking = false
  #hasStopped = false
  /** Whether a later batch has a message from before the peer had joined. */
  #hasEarly = false

  constructor(port: PeerPort) {
    this.#port = port
    port.observe({
      started: () => (this.#hasStopped = false),
      stopping: () => (this.#hasStopped = true),
      startCancelled: () => (this.#hasStopped = true),
    })
  }

  /** Resolves when the events so far are sent. Runs `step` before that, at the end of this turn. */
  add(step?: () => void): Promise<void> {
    const { clock, hasJoined } = this.#port
    if (this.#turn === undefined) {
      const { promise, resolve } = deferred()
      const steps: (() => void)[] = []
      clock.soon(() => {
        this.#turn = undefined
        for (const each of steps) each()
        this.#hasEarly ||= !hasJoined
        this.#later.push({ dueAt: clock.now() + waitMsMax, resolve })
        if (!this.#isChecking) this.#beginCheck()
      })
      this.#turn = { sent: awaited(clock, promise), steps }
    }
    if (step !== undefined) this.#turn.steps.push(step)
    return this.#turn.sent
  }

  #beginCheck(): void {
    const { clock } = this.#port
    this.#covered = this.#later
    this.#later = []
    const last = this.#covered.at(-1)
    this.#isChecking = last !== undefined
    if (last === undefined) return
    const isUnsent = this.#hasEarly ? this.#markEarly(last.dueAt) : this.#port.markEvents()
    this.#hasEarly = false
    const look = (): void => {
      if (isUnsent()) this.#expire()
      else for (const { resolve } of this.#covered.splice(0)) resolve()
      if (this.#covered.length === 0) this.#beginCheck()
      else keepingAlive(clock).after(pollMs, look)
    }
    // Connections are written in the next turn.
    clock.soon(look)
  }

  /** No broadcast carries a message from before the join. Only receipts show that the others have fetched it. */
  #markEarly(dueAt: number): () => boolean {
    const port = this.#port
    let hasAsked = false
    let isSpread = false
    return () => {
      if (!hasAsked && (port.hasJoined || (this.#hasStopped && !port.isStarting))) {
        hasAsked = true
        port.whenSpread(dueAt, () => (isSpread = port.clock.now() < dueAt))
      }
      return !isSpread
    }
  }

  #expire(): void {
    const { clock, reporter, peer, hasJoined } = this.#port
    const now = clock.now()
    const kept = this.#covered.findIndex(({ dueAt }) => dueAt > now)
    if (kept === 0) return
    const cause = `${peer.name} has not sent a published message to all peers within ${waitMsMax} ms`
    const remedy = hasJoined ? 'publish less, or look for a blocked peer' : 'start the peer, and await joined() first'
    reporter.report({ code: 'ERR_TIMEOUT', subject: `publish ${hasJoined}`, cause, remedy })
    for (const { resolve } of this.#covered.splice(0, kept < 0 ? Infinity : kept)) resolve()
  }
}
