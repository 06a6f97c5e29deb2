import { createHash } from 'node:crypto'
import type { DependencyReadiness } from '../engine.js'
import { type DependencyStatus, isSuccess } from '../dependencies.js'
import { type StreamClient, emptyBytes } from './messages.js'
import { forEachInBatches, maxConcurrentRequests } from './requests.js'
import type { QueueStreams } from './streams.js'

/** A job that depends on other jobs. `bytes` distinguishes it from any earlier job with the same token. */
export interface DependentJob {
  readonly token: string
  readonly bytes: Uint8Array
}

export interface StreamDependenciesDeps {
  readonly messages: StreamClient
  readonly streams: QueueStreams
  /** Whether a job is waiting or running. */
  readonly isUnfinished: (token: string) => Promise<boolean>
}

/**
 * Tracks job dependencies, in a stream that is created on first use. A *waiter* is a job that depends on other jobs.
 *
 * ```
 * <name>.after.<dependency>.<waiter>   a link to a dependency that isn't known to have succeeded
 * <name>.after.failed.<waiter>         the token of a dependency that has failed permanently
 * ```
 *
 * A failure is also stored under `<name>.failure.<token>`, in a stream that outlasts the outcomes, for waiters that are
 * added later. If a newer job gets the same token, the message is replaced by one with a `Reused` header.
 *
 * A failing job stores its outcome and then reads the links, whereas a new waiter stores its links and then reads the
 * outcomes. If they race, at least one of them therefore sees the other. Successes aren't propagated to waiters,
 * because that would cost a request for every job.
 */
export class StreamDependencies {
  readonly #deps: StreamDependenciesDeps

  constructor(deps: StreamDependenciesDeps) {
    this.#deps = deps
  }

  /**
   * Links a job to its unfinished dependencies, and records any dependency that has already failed. Resolves to the
   * token of an unknown dependency, if there is one.
   */
  async link(waiter: DependentJob, tokens: readonly string[]): Promise<string | undefined> {
    const id = getDependentJobId(waiter)
    let unknown = tokens.find((token) => token === waiter.token)
    await forEachInBatches(
      tokens.filter((token) => token !== waiter.token),
      async (token) => {
        let status = await this.#dependencyStatus(token)
        if (status === 'open' || status === 'dead') {
          await this.#storeLink(token, id, emptyBytes)
          status = (await this.#getFinalStatus(token)) ?? status
        }
        if (status === 'failed') await this.#storeLink('failed', id, Buffer.from(token))
        if (status === 'unknown') unknown ??= token
      },
    )
    return unknown
  }

  /**
   * Checks the dependencies of a job that was passed to `link`. `wasWaiting` is true if the job still had unresolved
   * dependencies, which means that it can't have started before.
   */
  async check(
    waiter: DependentJob,
  ): Promise<{ readonly readiness: DependencyReadiness; readonly wasWaiting: boolean }> {
    const id = getDependentJobId(waiter)
    const links = await this.#listLinks(id)
    return { readiness: await this.#checkLinks(id, links), wasWaiting: links.length > 0 }
  }

  /**
   * If a job has failed permanently, records the failure for the jobs that depend on it now or later, and removes the
   * links to its own dependencies.
   */
  async propagateFailure(job: DependentJob): Promise<void> {
    const { messages } = this.#deps
    if ((await this.#getFinalStatus(job.token)) !== 'failed') return
    await messages.publish(['failure', job.token], emptyBytes)
    const id = getDependentJobId(job)
    const [links, own] = await Promise.all([
      messages.subjects('after', messages.subject('after', job.token, '*')),
      this.#listLinks(id),
    ])
    await forEachInBatches(links, (link) =>
      this.#storeLink('failed', link.split('.').at(-1) as string, Buffer.from(job.token)),
    )
    if (own.length > 0) await messages.purge('after', messages.subject('after', '*', id))
  }

  /** Resolves to the sequence number of the message that records a job's failure, or to undefined if there is none. */
  async findFailure(token: string): Promise<number | undefined> {
    const failure = await this.#deps.messages.last('failures', 'failure', token)
    return failure?.headers.has('Reused') === false ? failure.seq : undefined
  }

  /** Forgets a failure because a new job has the same token. Does nothing if that job has already failed too. */
  async forgetFailure(token: string, seq: number): Promise<void> {
    await this.#deps.messages.publish(['failure', token], emptyBytes, { Reused: '1' }, { lastSubjectSequence: seq })
  }

  async #checkLinks(id: string, links: readonly string[]): Promise<DependencyReadiness> {
    const { messages } = this.#deps
    const failure = links.includes('failed') && (await messages.last('after', 'after', 'failed', id))
    if (failure) return { failed: new TextDecoder().decode(failure.data) }
    const tokens = links.filter((link) => link !== 'failed')
    for (let at = 0; at < tokens.length; at += maxConcurrentRequests) {
      const found = await Promise.all(
        tokens.slice(at, at + maxConcurrentRequests).map((token) => this.#checkDependency(token, id)),
      )
      // Stop at the first unfinished dependency. Skipping the rest is safe, because any failure among them is recorded
      // for this job anyway, and a dead letter doesn't expire, so a later check still finds it.
      const first = found.find((each) => typeof each === 'object') ?? found.find((each) => each === 'waits')
      if (first !== undefined) return first
    }
    return 'ready'
  }

  /**
   * Checks one dependency of the job with this ID. If the dependency has failed permanently, the failure is recorded
   * for the job. If it has succeeded or is unknown, its link is removed.
   */
  async #checkDependency(token: string, id: string): Promise<DependencyReadiness> {
    const { messages } = this.#deps
    const status = await this.#dependencyStatus(token)
    if (status === 'open') return 'waits'
    if (status === 'failed') await this.#storeLink('failed', id, Buffer.from(token))
    if (status === 'failed' || status === 'dead') return { failed: token }
    await messages.purge('after', messages.subject('after', token, id))
    return 'ready'
  }

  /**
   * Looks up the status of a job. The streams are read in the order in which a job moves through them, so that a
   * concurrent move can't hide it. A retried dead letter moves backward, so the unfinished jobs are read again at the
   * end.
   */
  async #dependencyStatus(token: string): Promise<DependencyStatus> {
    const { messages, isUnfinished } = this.#deps
    if (await isUnfinished(token)) return 'open'
    const letter = await messages.last('dead', 'dead', '*', token)
    const status = (await this.#getFinalStatus(token)) ?? (letter && 'dead')
    if (status !== undefined) return status
    if (await isUnfinished(token)) return 'open'
    return (await this.findFailure(token)) === undefined ? 'unknown' : 'failed'
  }

  async #getFinalStatus(token: string): Promise<DependencyStatus | undefined> {
    const { messages } = this.#deps
    const outcome = await messages.last('outcomes', 'outcome', token)
    return outcome && (isSuccess(outcome.data) ? 'done' : 'failed')
  }

  /**
   * Resolves to the tokens of the dependencies that a job is still linked to, plus the string `failed` if a failure has
   * been recorded for it.
   */
  async #listLinks(id: string): Promise<string[]> {
    const { messages } = this.#deps
    const subjects = await messages.subjects('after', messages.subject('after', '*', id))
    return subjects.map((subject) => subject.split('.').at(-2) as string)
  }

  async #storeLink(what: string, id: string, bytes: Uint8Array): Promise<void> {
    const { messages, streams } = this.#deps
    await streams.ensureOptionalStream('after')
    await messages.publish(['after', what, id], bytes)
  }
}

/**
 * Returns a unique ID for a dependent job. Even two jobs with the same idempotency key get different IDs, because their
 * bytes include the time of `enqueue`.
 */
function getDependentJobId({ token, bytes }: DependentJob): string {
  return createHash('sha256').update(token).update(bytes).digest('base64url').slice(0, 24)
}
