import type { AddResult, NewJob } from '../engine.js'
import { type Call, Calls } from './calls.js'
import { linkBytes } from './sql/define.js'
import type { StepPart } from './steps.js'
import { jobArgument, type StepArguments, type StepEvents } from './wire.js'

/** New jobs on their way into a step. */
export class Additions implements StepPart {
  readonly #jobs = new Calls<NewJob, AddResult>()
  #sent: readonly Call<NewJob, AddResult>[] = []

  get isDue(): boolean {
    return !this.#jobs.isEmpty
  }

  add(job: NewJob): Promise<AddResult> {
    return this.#jobs.add(job, job.bytes.length + job.service.length + linkBytes * (job.after?.tokens.length ?? 0))
  }

  contribute(args: StepArguments): (events: StepEvents) => void {
    this.#sent = this.#jobs.take(({ token }) => token)
    args.jobs = this.#sent.map(({ item }) => jobArgument(item))
    args.may_postpone = true
    return ({ dropped = [], orphan = [], added: [[firstId] = [Infinity]] = [], postponed }) => {
      if (postponed !== undefined) return this.#jobs.putBack(this.#sent)
      const results = new Map<string, AddResult>()
      for (const [token, id] of dropped) if (id >= firstId) results.set(token, 'dropped')
      for (const [token, id, , unknown] of orphan) if (id >= firstId) results.set(token, { unknown })
      for (const { item, resolve } of this.#sent) resolve(results.get(item.token) ?? 'stored')
    }
  }

  failed(error: unknown): void {
    this.#jobs.fail(this.#sent, error)
  }
}
