import { settledWithin } from '../../common/async/wait.js'
import { randomChance, type Random } from '../../common/pure/random.js'
import type { PeerPort } from '../../peer/port.js'
import type { FoundJob } from '../../queue/engine.js'
import type { JobClaims } from './claims.js'
import type { JobConsumers } from './consumers.js'
import type { JobStorage } from './job-storage.js'

/**
 * How long to wait before confirming that a job has no worker. This gives the job time to get from the queue to its
 * worker, and a new worker time to join the cluster.
 */
export const confirmDelayMs = 2_000
/**
 * The maximum time to wait for the queue to look up a job. This keeps a queue outage from blocking `progress()`, which
 * otherwise doesn't need the queue.
 */
const lookupTimeoutMs = 100

interface Deps {
  readonly port: PeerPort
  readonly store: JobStorage
  readonly claims: JobClaims
  readonly consumers: JobConsumers
}

/**
 * Warns once if the queue lists a job as running, but no cluster member is running it. The progress of such a job can't
 * be read. Every job is briefly in this state as it starts and finishes, so a second, delayed check must confirm it.
 * Only one job is checked at a time.
 */
export class UnreachableWorkerCheck {
  readonly #deps: Deps
  #pendingCheck: { readonly job: FoundJob; readonly mayBeLocal: boolean; cancel(): void } | undefined
  /**
   * The earliest time for the next job lookup. Lookups are rate limited, because each one reads the whole job and
   * delays other queue operations.
   */
  #nextLookupAt = -Infinity
  /**
   * The token of the job to look up next. It is chosen at random from those passed to {@link checkByJobToken} since the
   * last lookup, because always choosing the first one could leave some jobs unchecked.
   */
  readonly #sampledJob = { token: '', polls: 0 }
  readonly #random: Random
  #hasWarned = false

  constructor(deps: Deps) {
    this.#deps = deps
    this.#random = deps.port.random.fork('unseen jobs')
  }

  get #canStartCheck(): boolean {
    return !this.#hasWarned && this.#pendingCheck === undefined && this.#isActive
  }

  get #isActive(): boolean {
    return this.#deps.port.isRunning && !this.#deps.store.isEnded
  }

  /** Like {@link check}, but looks the job up by its token. Never rejects. */
  async checkByJobToken(token: string): Promise<void> {
    const { port, store } = this.#deps
    // An engine that can't list jobs doesn't know which jobs are running.
    if (!this.#canStartCheck || store.engine.lists === undefined) return
    const sample = this.#sampledJob
    if (randomChance(this.#random, 1 / ++sample.polls)) sample.token = token
    if (port.clock.now() < this.#nextLookupAt) return
    sample.polls = 0
    this.#nextLookupAt = Infinity
    const lookup = store.engine.find(sample.token).then((job) => job && this.check(job))
    const ended = lookup.finally(() => (this.#nextLookupAt = port.clock.now() + confirmDelayMs))
    await settledWithin(port.clock, lookupTimeoutMs, [ended])
  }

  /** Schedules a check for a job that no worker has reported. */
  check(job: FoundJob): void {
    if (!this.#canStartCheck || job.state !== 'running') return
    const { port, consumers } = this.#deps
    const cancel = port.clock.after(confirmDelayMs, () => {
      this.flush()
      this.#confirm(job).catch(() => undefined)
    })
    this.#pendingCheck = { job, mayBeLocal: consumers.serves(job.service), cancel }
  }

  /**
   * Cancels the pending check. If this peer knows no other peers and doesn't consume jobs with that name itself, it
   * warns immediately, because no confirmation is needed. That way, even a short script gets the warning at shutdown.
   */
  flush(): void {
    if (this.#pendingCheck === undefined) return
    const { port } = this.#deps
    const { job, mayBeLocal } = this.#pendingCheck
    this.#pendingCheck.cancel()
    this.#pendingCheck = undefined
    if (!mayBeLocal && port.hasJoined && port.state.view.peers('all').length === 0) this.#warn(job)
  }

  async #confirm(job: FoundJob): Promise<void> {
    const { port, store, claims } = this.#deps
    if (this.#hasWarned || !port.hasJoined || (await claims.isHeldAnywhere(job.token))) return
    // Read the queue only after asking the peers. A worker stores the outcome before it releases the job, so a job that
    // has just finished no longer appears as running.
    const latest = await store.engine.find(job.token)
    if (this.#isActive && latest?.state === 'running' && latest.attempts === job.attempts) this.#warn(job)
  }

  #warn({ token, service }: FoundJob): void {
    this.#hasWarned = true
    this.#deps.port.reporter.report({
      code: 'ERR_NO_WORKER',
      subject: 'job progress',
      cause:
        `cannot read the progress of job ${token} of ${JSON.stringify(service)}: ` +
        'its worker is outside this cluster, or has crashed or stalled',
      remedy:
        'if you need progress, use seeds to join this peer and the workers into one cluster; results are not affected',
    })
  }
}
