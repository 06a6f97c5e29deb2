import type { AddResult, NewJob } from '../engine.js'
import { type PendingCall, CallQueue } from './calls.js'
import { linkCostBytes } from './sql/define.js'
import type { BatchParticipant } from './batch-runner.js'
import { toJobArgument, type BatchArguments, type BatchEvents } from './wire.js'

/** Collects new jobs for the next batch. */
export class PendingJobs implements BatchParticipant {
  readonly #jobs = new CallQueue<NewJob, AddResult>()
  #sentJobs: readonly PendingCall<NewJob, AddResult>[] = []

  get hasPendingWork(): boolean {
    return !this.#jobs.isEmpty
  }

  add(job: NewJob): Promise<AddResult> {
    return this.#jobs.add(job, job.bytes.length + job.service.length + linkCostBytes * (job.after?.tokens.length ?? 0))
  }

  addToBatch(args: BatchArguments): (events: BatchEvents) => void {
    this.#sentJobs = this.#jobs.take(({ token }) => token)
    args.jobs = this.#sentJobs.map(({ item }) => toJobArgument(item))
    return ({ dropped = [], orphan = [], added: [[firstId] = [Infinity]] = [], postponed }) => {
      if (postponed !== undefined) return this.#jobs.putBack(this.#sentJobs)
      const results = new Map<string, AddResult>()
      for (const [token, id] of dropped) if (id >= firstId) results.set(token, 'dropped')
      for (const [token, id, , unknown] of orphan) if (id >= firstId) results.set(token, { unknown })
      for (const { item, resolve } of this.#sentJobs) resolve(results.get(item.token) ?? 'stored')
    }
  }

  onBatchFailed(error: unknown): void {
    this.#jobs.fail(this.#sentJobs, error)
  }
}
