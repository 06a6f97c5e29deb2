import { TelepathineError } from '../common/errors.js'
import type { Components } from './components.js'
import type { GossipConfig } from './config.js'
import type { EffectQueue } from './effect-queue.js'

/** The hint in overload errors. It applies to every kind of write, because they all share one send backlog. */
export const overloadErrorHint =
  "wait for the peer's drain event before you write more, or await each publish() in pub/sub"

type Sender = Pick<Components, 'broadcast' | 'flow'>

/**
 * Limits the backlog of unsent local updates, first by asking the writer to pause and then by rejecting writes. Size
 * limits are in `state/local-limits.ts`.
 */
export class Backpressure {
  /** How often a writer was asked to pause, and how often a write was rejected. */
  throttledWrites = 0
  rejectedWrites = 0
  readonly #config: GossipConfig
  readonly #effects: EffectQueue
  /** Whether a writer is waiting for the `drain` event. */
  #isSaturated = false

  constructor(config: GossipConfig, effects: EffectQueue) {
    this.#config = config
    this.#effects = effects
  }

  /** Call this before a write. Throws `ERR_OVERLOAD` if the send backlog has reached `maxBacklogBytes`. */
  check(sender: Sender | undefined): void {
    const pending = sender?.broadcast.pendingBytes ?? 0
    if (pending < this.#config.maxBacklogBytes) return
    this.#isSaturated = true
    this.rejectedWrites++
    throw new TelepathineError('ERR_OVERLOAD', `the send backlog is full at ${pending} bytes; ${overloadErrorHint}`)
  }

  /** Call this after a write. If it returns false, the writer should wait for the `drain` event. */
  canAcceptMore(sender: Sender | undefined): boolean {
    if (sender === undefined || sender.broadcast.pendingBytes < this.#getSendBudget(sender)) return true
    this.#isSaturated = true
    this.throttledWrites++
    return false
  }

  /** Emits the `drain` event once the backlog has dropped below half of the send budget. */
  tick(sender: Sender): void {
    if (!this.#isSaturated || sender.broadcast.pendingBytes * 2 >= this.#getSendBudget(sender)) return
    this.#isSaturated = false
    this.#effects.notify({ kind: 'drain' })
  }

  #getSendBudget({ flow }: Sender): number {
    return flow.getBacklogLimit(this.#config.sendBudgetBytes)
  }
}
