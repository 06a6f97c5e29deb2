import { type Caller, stoppedError, stoppedMessage } from './client/caller.js'
import type { Handler, ServeOptions, Withdraw, WithdrawOptions } from './types.js'
import type { LockHold } from '../queue/locks.js'
import type { QueueBinding } from './queues/queue-binding.js'
import { Service } from './server/service.js'
import type { Switchboard } from './wire/switchboard.js'
import { TelepathineError } from '../common/errors.js'
import { awaited } from '../common/time/clock.js'
import { graceMs, nameBytes, serviceSettings } from './options.js'
import { refuse } from '../common/arguments.js'
import { settledWithin } from '../common/async/wait.js'
import type { LocalService } from './server/incoming.js'

/** A layer on top of a dispatcher, which stops with it. */
export interface DispatcherLayer {
  /** Ends its work, after the handlers and jobs that may need it. Never rejects. */
  withdraw(graceMs: number): Promise<void>
  /** Fails its calls. The last handler has ended. */
  end(): void
}

/** The services and leaders that one dispatcher has begun, and the order in which the dispatcher stops. */
export class Lifecycle {
  readonly layers = new Set<DispatcherLayer>()
  readonly #board: Switchboard
  readonly #caller: Caller
  readonly #queue: QueueBinding
  readonly #services = new Set<LocalService>()
  /** Functions that end what {@link lead} began. */
  readonly #leading = new Set<() => Promise<void>>()
  #stopped: Promise<void> | undefined

  constructor(board: Switchboard, caller: Caller, queue: QueueBinding) {
    this.#board = board
    this.#caller = caller
    this.#queue = queue
    board.join(caller.limit)
  }

  /** @throws TelepathineError `ERR_STOPPED` once {@link stop} was called */
  checkOpen(): void {
    if (this.#stopped !== undefined) throw stoppedError()
  }

  serve(name: string, handler: Handler, options: ServeOptions): Withdraw {
    nameBytes('name', name, 'ERR_KEY')
    if (typeof handler !== 'function') {
      throw refuse('handler', handler, 'a function')
    }
    const settings = serviceSettings(options)
    this.checkOpen()
    const known = this.#board.server.services.get(name)
    if (known?.isDraining === false) {
      throw new TelepathineError('ERR_BUSY', `${JSON.stringify(name)} is served here already; withdraw it first`)
    }
    if (settings.durable) this.#queue.openJobs()
    const service: LocalService = new Service(name, handler, settings)
    this.#board.offer(service)
    this.#services.add(service)
    let withdrawn: Promise<void> | undefined
    return (withdrawal) => (withdrawn ??= this.#withdraw(service, graceMs(withdrawal)))
  }

  /** @param failed receives what `act` throws */
  lead(name: string, act: (hold: LockHold) => unknown, failed: (thrown: unknown) => void): () => Promise<void> {
    nameBytes('name', name, 'ERR_KEY')
    if (typeof act !== 'function') throw refuse('leader function', act, 'a function')
    this.checkOpen()
    const remove = this.#queue.openJobs().leaders.add(name, act, failed)
    this.#leading.add(remove)
    return () => {
      this.#leading.delete(remove)
      return remove()
    }
  }

  stop(options: WithdrawOptions | undefined): Promise<void> {
    if (this.#stopped === undefined) {
      this.#stopped = this.#stop(graceMs(options))
      this.#caller.state = 'stopping'
    }
    return this.#stopped
  }

  /** Ends leaders and jobs, then services, then layers, and last the calls made here, which the others may need. */
  async #stop(grace: number): Promise<void> {
    const board = this.#board
    const { limit } = this.#caller
    const leaders = [...this.#leading].map((remove) => remove())
    this.#leading.clear()
    const ledLast = leaders.length === 0 ? undefined : settledWithin(board.port.clock, grace, leaders)
    const released = this.#queue.release(grace)
    // otherwise the services are withdrawn before stop() returns
    if (released !== undefined) await released
    const services = [...this.#services]
    await Promise.all([...services.map((service) => this.#withdraw(service, grace)), ledLast])
    if (this.layers.size > 0) await Promise.all([...this.layers].map((layer) => layer.withdraw(grace)))
    const { clock, isRunning } = board.port
    if (services.length > 0 && isRunning) await awaited(clock, board.callersRedirected())
    this.#caller.state = 'stopped'
    for (const layer of this.layers) layer.end()
    board.durable?.outcomes.stop(limit, stoppedError())
    limit.stop(stoppedMessage)
    board.client.stop(limit, stoppedMessage)
    board.leave(limit, stoppedMessage)
  }

  async #withdraw(service: LocalService, grace: number): Promise<void> {
    const board = this.#board
    if (this.#services.delete(service)) board.withdraw(service)
    await Promise.all([board.durable?.consumers.withdraw(service, grace), board.server.drain(service, grace)])
  }
}
