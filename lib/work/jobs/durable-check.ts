import { describe } from '../../common/arguments.js'
import type { PeerPort } from '../../peer/port.js'
import type { Engine } from '../../queue/engine.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import { confirmMs } from './unseen-jobs.js'

/**
 * Warns once per name if this peer enqueues a job that it serves without `durable: true`, and nothing consumes the job.
 * The check is delayed, because a worker may be about to join, or may share only the queue with this peer.
 */
export class DurableCheck {
  readonly #port: PeerPort
  readonly #registry: ServiceRegistry
  readonly #engine: Engine
  /** At most one job per name. */
  readonly #pending = new Map<string, { readonly token: string; cancel(): void }>()
  readonly #warned = new Set<string>()

  constructor(port: PeerPort, registry: ServiceRegistry, engine: Engine) {
    this.#port = port
    this.#registry = registry
    this.#engine = engine
  }

  enqueued(name: string, token: string): void {
    if (this.#pending.has(name) || this.#warned.has(name) || !this.#isSuspect(name)) return
    const cancel = this.#port.clock.after(confirmMs, () => {
      this.#pending.delete(name)
      if (this.#port.hasJoined) this.#confirm(name, token)
      else this.enqueued(name, token)
    })
    this.#pending.set(name, { token, cancel })
  }

  /** Checks the pending jobs immediately, so that a short script is warned at shutdown. */
  flush(): void {
    for (const [name, { token, cancel }] of this.#pending) {
      cancel()
      if (this.#port.hasJoined) this.#confirm(name, token)
    }
    this.#pending.clear()
  }

  #isSuspect(name: string): boolean {
    return this.#registry.knows(name, this.#port.name) && !this.#registry.isDurable(name)
  }

  #confirm(name: string, token: string): void {
    if (this.#registry.isDurable(name)) return
    // The queue reports its own failures.
    this.#wasTaken(token)
      .then((wasTaken) => wasTaken || this.#warn(name))
      .catch(() => undefined)
  }

  async #wasTaken(token: string): Promise<boolean> {
    // An engine without lists doesn't know which jobs are running.
    if (this.#engine.lists === undefined) return (await this.#engine.outcome(token)) !== undefined
    const { state, outcome, attempts = 0 } = (await this.#engine.find(token)) ?? {}
    return state === 'running' || outcome !== undefined || attempts > 0
  }

  #warn(name: string): void {
    this.#warned.add(name)
    this.#port.reporter.report({
      code: 'ERR_NO_WORKER',
      subject: `durable ${name}`,
      cause:
        `no live peer in this cluster consumes the jobs of ${describe(name)}, ` +
        'because this process serves that name only for calls',
      remedy: 'pass { durable: true } to serve(), or start a worker that does',
    })
  }
}
