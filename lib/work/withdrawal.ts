import { TimeLimit } from '../common/async/time-limit.js'
import { awaited, hasFakeTimers } from '../common/time/clock.js'
import type { LocalService } from './server/incoming.js'
import type { MessageRouter } from './wire/message-router.js'

/** Withdraws one service. It rejects new work, and gives the service's calls and jobs a grace period to finish. */
export class ServiceWithdrawal {
  readonly ended: Promise<void>
  readonly #router: MessageRouter
  readonly #service: LocalService
  readonly grace: TimeLimit

  /**
   * Starts the withdrawal. If `awaitsResponses` is true, it also waits until callers have read their responses. A
   * dispatcher shutdown passes false, because it waits for all callers afterward anyway.
   */
  constructor(router: MessageRouter, service: LocalService, graceMs: number, { awaitsResponses = false }) {
    this.#router = router
    this.#service = service
    this.grace = new TimeLimit(router.port.clock)
    this.grace.shorten(graceMs)
    this.ended = this.#run(awaitsResponses)
  }

  abort(): void {
    const service = this.#service
    // Abort jobs before calls, because a job would use up an attempt if it failed due to an aborted nested call.
    this.#router.durable?.consumers.abort(service)
    this.#router.server.abort(service)
  }

  async #run(awaitsResponses: boolean): Promise<void> {
    const [router, service, grace] = [this.#router, this.#service, this.grace]
    const callers = new Set(
      service.calls.values().flatMap(({ isCallerWaiting, session }) => (isCallerWaiting ? session.name : [])),
    )
    const cancel = grace.onEnd(() => this.abort())
    router.withdraw(service)
    await Promise.all([
      router.durable?.consumers.withdraw(service, grace.leftMs),
      router.server.finishCalls(service, Infinity),
    ])
    cancel()
    // Flush the responses, because the application might exit as soon as the withdrawal resolves.
    const sent = awaitsResponses ? router.flushResponses(callers) : undefined
    const { clock } = router.port
    if (sent !== undefined && !hasFakeTimers(clock)) await awaited(clock, grace.wait([sent]))
  }
}
