import type { PeerPort } from '../../peer/port.js'
import type { ShutdownHooks } from '../../peer/shutdown/hooks.js'
import type { DurableJobs } from '../jobs/durable.js'
import { currentHandler } from './handler.js'
import type { IncomingCall, LocalService } from './incoming.js'
import type { RPCServer } from './server.js'

/** The part of the message router that a {@link ServicePause} uses. */
interface Router {
  readonly port: PeerPort
  readonly server: RPCServer
  readonly durable: DurableJobs | undefined
  readonly isAlone: boolean
  readonly waitingCallers: readonly { readonly name: string }[]
  retire(service: LocalService): void
  expectsLateCalls(): boolean
  waitForCallersToRedirect(): Promise<void>
  flushResponses(callers: ReadonlySet<string>): Promise<void> | undefined
}

/**
 * Handles a plain `peer.stop()` for all of a peer's services. They stop accepting jobs and remote calls, finish what
 * they have accepted, and resume when the peer starts again.
 */
export class ServicePause {
  /** The services to resume. */
  readonly services = new Set<LocalService>()
  readonly #router: Router
  #startedAt: number | undefined
  #waitingCallers = new Set<string>()
  #redirect: Promise<unknown> | undefined

  constructor(router: Router) {
    this.#router = router
    router.port.shutdown.getCurrentHandler = currentHandler
  }

  get hooks(): ShutdownHooks {
    const router = this.#router
    const { port, server } = router
    return {
      pause: () => {
        this.#start()
        router.durable?.leaders.stop(`${port.name} was stopped`)
        if (router.expectsLateCalls()) this.redirectCallers()
      },
      hasAcceptedWork: () =>
        this.#redirect !== undefined ||
        router.durable?.consumers.hasJobsOtherThan(port.shutdown.stopCallers) === true ||
        server.allServices.some(
          ({ calls, isInternal }) =>
            !isInternal && calls.values().some((call) => !call.isStream && this.isAwaited(call)),
        ),
      flush: () => {
        if (this.#startedAt === undefined) return undefined
        const requeued = router.durable?.consumers.requeueUnfinished()
        const flushed = this.#waitingCallers.size > 0 ? router.flushResponses(this.#waitingCallers) : undefined
        return requeued === undefined ? flushed : Promise.all([requeued, flushed])
      },
    }
  }

  /** Pauses a service, if a plain stop is in progress. */
  add(service: LocalService): void {
    const router = this.#router
    const { isRunning, shutdown } = router.port
    if (!isRunning || !shutdown.isStopping || service.isLocalOnly) return
    this.#start()
    router.retire(service)
    this.services.add(service)
    void router.durable?.consumers.withdraw(service, Infinity)
    this.redirectCallers()
  }

  /**
   * Whether the stop waits for a call. It doesn't wait for requests that this peer makes later, because a loop of them
   * would never end. If accepted work is waiting for such a request, the stop waits for that work anyway.
   */
  isAwaited(call: IncomingCall): boolean {
    const isAccepted = call.isPush || call.arrivedAt <= (this.#startedAt ?? Infinity)
    return isAccepted && !call.hasEnded && !this.#router.port.shutdown.stopCallers.has(call)
  }

  /** Called when the peer starts. */
  end(): void {
    for (const service of this.services) service.isLocalOnly = false
    this.services.clear()
    this.#waitingCallers.clear()
    this.#startedAt = undefined
  }

  #start(): void {
    if (this.#startedAt !== undefined) return
    this.#startedAt = this.#router.port.clock.now()
    this.#waitingCallers = new Set(this.#router.waitingCallers.map(({ name }) => name))
  }

  /** Makes the stop wait until other peers no longer send calls here. */
  redirectCallers(): void {
    const router = this.#router
    if (router.isAlone) return
    // Yield first, so that the wait covers the withdrawal of all services.
    this.#redirect ??= Promise.resolve()
      .then(() => (router.port.isRunning ? router.waitForCallersToRedirect() : undefined))
      .then(() => (this.#redirect = undefined))
  }
}
