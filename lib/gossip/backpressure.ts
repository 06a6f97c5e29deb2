import { TelepathineError } from '../common/errors.js'
import type { Components } from './components.js'
import type { GossipConfig } from './config.js'
import type { EffectQueue } from './effect-queue.js'

/** Covers every kind of write, because they all share the backlog. */
export const backlogAdvice = "wait for the peer's drain event before you write more, or await each publish() in pub/sub"

type Sender = Pick<Components, 'broadcast' | 'flow'>

/**
 * Limits the own updates that wait to be sent: it first asks the writer to pause, and then refuses writes. The limits
 * on sizes are in `state/local-limits.ts`.
 */
export class Backpressure {
  /** How often a writer was asked to pause, and how often a write was refused. */
  throttledWrites = 0
  rejectedWrites = 0
  readonly #config: GossipConfig
  readonly #effects: EffectQueue
  /** Whether a writer waits for a `drain` notice. */
  #isSaturated = false

  constructor(config: GossipConfig, effects: EffectQueue) {
    this.#config = config
    this.#effects = effects
  }

  /** Call it before a write. Throws `ERR_OVERLOAD` if `maxBacklogBytes` wait to be sent. */
  check(sender: Sender | undefined): void {
    const pending = sender?.broadcast.pendingBytes ?? 0
    if (pending < this.#config.maxBacklogBytes) return
    this.#isSaturated = true
    this.rejectedWrites++
    throw new TelepathineError('ERR_OVERLOAD', `the send backlog is full at ${pending} bytes; ${backlogAdvice}`)
  }

  /** Call it after a write. If it returns false, the writer should wait for the `drain` notice. */
  hasRoom(sender: Sender | undefined): boolean {
    if (sender === undefined || sender.broadcast.pendingBytes < this.#budget(sender)) return true
    this.#isSaturated = true
    this.throttledWrites++
    return false
  }

  /** Makes the `drain` notice once half of the budget is free. */
  tick(sender: Sender): void {
    if (!this.#isSaturated || sender.broadcast.pendingBytes * 2 >= this.#budget(sender)) return
    this.#isSaturated = false
    this.#effects.notify({ kind: 'drain' })
  }

  #budget({ flow }: Sender): number {
    return flow.backlogBudget(this.#config.sendBudgetBytes)
  }
}
