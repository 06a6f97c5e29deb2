import { type Deferred, deferred } from '../../common/async/wait.js'
import type { AddResult, NewJob } from '../engine.js'
import { type Call, Calls } from './calls.js'
import type { StepPart } from './steps.js'
import { type JobArgument, jobArgument, type StepArguments, type StepEvents } from './wire.js'

/** New jobs, and new names of this process's peers, on their way into a step. */
export class Additions implements StepPart {
  readonly #jobs = new Calls<JobArgument, AddResult>()
  readonly #peers = new Set<string>()
  #sentJobs: readonly Call<JobArgument, AddResult>[] = []
  /** Settled by the next look, and by the one under way. */
  #look: Deferred<void> | undefined
  #sentLook: Deferred<void> | undefined

  get isDue(): boolean {
    return !this.#jobs.isEmpty || this.#look !== undefined
  }

  add(job: NewJob): Promise<AddResult> {
    return this.#jobs.add(jobArgument(job), job.bytes.length + 30 * (job.after?.tokens.length ?? 0))
  }

  /** Resolves when the next look has stored the name, or only the lease. The caller MUST request that look. */
  announce(peer?: string): Promise<void> {
    if (peer !== undefined) this.#peers.add(peer)
    return (this.#look ??= deferred()).promise
  }

  contribute(args: StepArguments, isLook: boolean): (events: StepEvents) => void {
    this.#sentJobs = this.#jobs.take(({ token }) => token)
    args.jobs = this.#sentJobs.map(({ item }) => item)
    if (isLook) {
      args.peers = [...this.#peers]
      this.#sentLook = this.#look
      this.#look = undefined
    }
    return ({ dropped = [], added: [[firstId] = [Infinity]] = [] }) => {
      const known = new Set(dropped.flatMap(([token, id]) => (id >= firstId ? token : [])))
      for (const { item, resolve } of this.#sentJobs) resolve(known.has(item.token) ? 'dropped' : 'stored')
      this.#sentLook?.resolve()
    }
  }

  failed(error: unknown): void {
    this.#jobs.fail(this.#sentJobs, error)
    for (const look of [this.#sentLook, this.#look]) look?.reject(error)
    this.#look = undefined
  }
}
