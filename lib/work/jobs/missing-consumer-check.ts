import { describeValue } from '../../common/arguments.js'
import { setLongTimeout } from '../../common/time/clock.js'
import type { PeerPort } from '../../peer/port.js'
import type { Engine, FoundJob } from '../../queue/engine.js'
import { isSuccess } from '../../queue/dependencies.js'
import type { ServiceRegistry } from '../routing/service-registry.js'

/** How long after a job is due to check it, which gives it time to reach a worker, and a new worker time to join. */
const confirmDelayMs = 2_000

/** Whether the jobs with a given name are being consumed, as far as the queue can tell. */
type ConsumptionStatus = 'consumed' | 'waiting' | 'unknown'

/**
 * Detects a forgotten `durable: true`. It warns if this peer serves a name without that option, and enqueues a job with
 * that name that nothing consumes. Each job name causes at most one warning. The check is delayed, because a worker
 * might be about to join the cluster, or might use the queue without being a cluster member.
 */
export class MissingConsumerCheck {
  readonly #port: PeerPort
  readonly #registry: ServiceRegistry
  readonly #engine: Engine
  /** The scheduled check for each job name. It looks at whichever job with that name is due first. */
  readonly #pendingChecks = new Map<string, { readonly token: string; readonly dueAt: number; cancel(): void }>()
  /** Job names that have already caused a warning, or that have a worker outside the cluster. */
  readonly #checkedJobNames = new Set<string>()

  constructor(port: PeerPort, registry: ServiceRegistry, engine: Engine) {
    this.#port = port
    this.#registry = registry
    this.#engine = engine
  }

  handleEnqueue(name: string, token: string, delayMs = 0): void {
    if (this.#checkedJobNames.has(name) || !this.#isServedOnlyForCalls(name)) return
    const { clock } = this.#port
    const dueAt = clock.now() + delayMs
    const earlier = this.#pendingChecks.get(name)
    if (earlier !== undefined && earlier.dueAt <= dueAt) return
    earlier?.cancel()
    const cancel = setLongTimeout(clock, delayMs + confirmDelayMs, () => {
      this.#pendingChecks.delete(name)
      if (this.#port.hasJoined) this.#confirm(name, token)
      else this.handleEnqueue(name, token)
    })
    this.#pendingChecks.set(name, { token, dueAt, cancel })
  }

  /**
   * Cancels the pending checks. They aren't run early, because that would delay shutdown and leave workers no time to
   * claim the jobs.
   */
  cancel(): void {
    for (const { cancel } of this.#pendingChecks.values()) cancel()
    this.#pendingChecks.clear()
  }

  #isServedOnlyForCalls(name: string): boolean {
    return this.#registry.knows(name, this.#port.name) && !this.#registry.isDurable(name)
  }

  #confirm(name: string, token: string): void {
    if (this.#registry.isDurable(name)) return
    const decide = (verdict: ConsumptionStatus): void => {
      if (verdict === 'unknown' || this.#checkedJobNames.has(name)) return
      this.#checkedJobNames.add(name)
      if (verdict === 'waiting') this.#warn(name)
    }
    // Ignore errors, because queue failures are reported elsewhere.
    this.#checkQueue(name, token)
      .then(decide)
      .catch(() => undefined)
  }

  async #checkQueue(name: string, token: string): Promise<ConsumptionStatus> {
    const [job, hasWorker, rules] = await Promise.all([
      this.#findJob(token),
      this.#hasWorker(name),
      this.#engine.control?.rules(),
    ])
    const { state, outcome, attempts = 0, dueAt = Infinity } = job ?? {}
    if (hasWorker || attempts > 0 || (outcome !== undefined && isSuccess(outcome))) return 'consumed'
    // A job that is due remains in the delayed state as long as no process is consuming jobs.
    const isWaiting = state === 'waiting' || (state === 'delayed' && dueAt <= this.#port.clock.wall())
    return isWaiting && rules?.paused.has(name) !== true ? 'waiting' : 'unknown'
  }

  async #findJob(token: string): Promise<Partial<FoundJob> | undefined> {
    if (this.#engine.lists !== undefined) return this.#engine.find(token)
    // If the engine can't list jobs, a lookup can be expensive and reveals no more than the outcome does.
    const outcome = await this.#engine.outcome(token)
    return outcome === undefined ? { state: 'waiting' } : { state: 'finished', outcome }
  }

  async #hasWorker(name: string): Promise<boolean> {
    const engine = this.#engine
    if (engine.consumerCount !== undefined) return (await engine.consumerCount(name)) > 0
    const depths = await (engine.lists?.survey() ?? engine.depths())
    return depths.some(({ service, running = 0 }) => service === name && running > 0)
  }

  #warn(name: string): void {
    this.#port.reporter.report({
      code: 'ERR_NO_WORKER',
      subject: `durable ${name}`,
      cause:
        `no live peer in this cluster consumes the jobs of ${describeValue(name)}, ` +
        'and this process serves that name only for calls',
      remedy: 'pass { durable: true } to serve(), or start a worker that does',
    })
  }
}
