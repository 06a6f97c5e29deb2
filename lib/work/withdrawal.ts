import { TimeLimit } from '../common/async/time-limit.js'
import { awaited, hasFakeTimers } from '../common/time/clock.js'
import type { PendingShutdown } from '../peer/shutdown/hooks.js'
import type { LocalService } from './server/incoming.js'
import type { MessageRouter } from './wire/message-router.js'

/** The end of one service: it refuses new work, and its calls and jobs have a grace to finish. */
export class Withdrawal implements PendingShutdown {
  readonly ended: Promise<void>
  readonly #router: MessageRouter
  readonly #service: LocalService
  readonly #grace: TimeLimit

  /** `awaitsAnswers` is false if the stop of the dispatcher waits for all callers afterwards. */
  constructor(router: MessageRouter, service: LocalService, graceMs: number, { awaitsResponses = false }) {
    this.#router = router
    this.#service = service
    this.#grace = new TimeLimit(router.port.clock)
    this.#grace.shorten(graceMs)
    this.ended = this.#run(awaitsResponses)
  }

  hasWork(): boolean {
    return this.#router.hasWork(this.#service)
  }

  /** Ends the grace at most `ms` from now. */
  shorten(ms: number): void {
    this.#grace.shorten(ms)
  }

  abort(): void {
    const service = this.#service
    this.#grace.shorten(0)
    // Jobs end before calls. A job that failed because its nested call was aborted would lose an attempt.
    this.#router.durable?.consumers.abort(service)
    this.#router.server.abort(service)
  }

  async #run(awaitsResponses: boolean): Promise<void> {
    const [router, service, grace] = [this.#router, this.#service, this.#grace]
    const callers = new Set(service.calls.values().flatMap(({ isAwaited, session }) => (isAwaited ? session.name : [])))
    const cancel = grace.onEnd(() => this.abort())
    router.withdraw(service)
    await Promise.all([
      router.durable?.consumers.withdraw(service, grace.leftMs),
      router.server.finishCalls(service, Infinity),
    ])
    cancel()
    // The program may exit as soon as the withdrawal resolves.
    const sent = awaitsResponses ? router.flushResponses(callers) : undefined
    const { clock } = router.port
    if (sent !== undefined && !hasFakeTimers(clock)) await awaited(clock, grace.wait([sent]))
  }
}
