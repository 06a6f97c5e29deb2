import { createHash } from 'node:crypto'
import type { Readiness } from '../engine.js'
import { type DependencyStatus, isSuccess } from '../dependencies.js'
import { type StreamClient, emptyBytes } from './messages.js'
import { forEachInBatches, maxConcurrentRequests } from './requests.js'
import type { Streams } from './streams.js'

/** A job that waits for other jobs. Its bytes distinguish it from any earlier job with the same token. */
export interface DependentJob {
  readonly token: string
  readonly bytes: Uint8Array
}

export interface StreamWaitsDeps {
  readonly messages: StreamClient
  readonly streams: Streams
  /** Whether a job is waiting or running. */
  readonly isUnfinished: (token: string) => Promise<boolean>
}

/**
 * Tracks job dependencies, in a stream that is created on first use.
 *
 * ```
 * <name>.after.<dependency>.<waiter>   a link to a dependency that isn't known to have succeeded
 * <name>.after.failed.<waiter>         the token of a dependency that has failed permanently
 * ```
 *
 * A failure is stored first and then propagated along the links, while a waiter is linked first and then checks for
 * outcomes, so one always sees the other. Successes aren't propagated, because that would cost a request for every job.
 */
export class StreamWaits {
  readonly #deps: StreamWaitsDeps

  constructor(deps: StreamWaitsDeps) {
    this.#deps = deps
  }

  /**
   * Links a job to its unfinished dependencies, and records any dependency that has already failed. Resolves to the
   * token of an unknown dependency, if there is one.
   */
  async link(waiter: DependentJob, tokens: readonly string[]): Promise<string | undefined> {
    const id = getWaiterId(waiter)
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
   * Checks the dependencies of a linked job. `wasWaiting` is true if the job still had links, which means that it can't
   * have started before.
   */
  async check(waiter: DependentJob): Promise<{ readonly readiness: Readiness; readonly wasWaiting: boolean }> {
    const id = getWaiterId(waiter)
    const links = await this.#listLinks(id)
    return { readiness: await this.#checkLinks(id, links), wasWaiting: links.length > 0 }
  }

  /**
   * If a job has failed permanently, records the failure for its waiters and removes the job's own links.
   */
  async propagateFailure(job: DependentJob): Promise<void> {
    const { messages } = this.#deps
    const id = getWaiterId(job)
    const [links, own] = await Promise.all([
      messages.subjects('after', messages.subject('after', job.token, '*')),
      this.#listLinks(id),
    ])
    if (links.length + own.length === 0 || (await this.#getFinalStatus(job.token)) !== 'failed') return
    await forEachInBatches(links, (link) =>
      this.#storeLink('failed', link.split('.').at(-1) as string, Buffer.from(job.token)),
    )
    if (own.length > 0) await messages.purge('after', messages.subject('after', '*', id))
  }

  async #checkLinks(id: string, links: readonly string[]): Promise<Readiness> {
    const { messages } = this.#deps
    const failure = links.includes('failed') && (await messages.last('after', 'after', 'failed', id))
    if (failure) return { failed: new TextDecoder().decode(failure.data) }
    const tokens = links.filter((link) => link !== 'failed')
    for (let at = 0; at < tokens.length; at += maxConcurrentRequests) {
      const found = await Promise.all(
        tokens.slice(at, at + maxConcurrentRequests).map((token) => this.#checkDependency(token, id)),
      )
      // It is safe to stop at an unfinished dependency, because other failures are propagated anyway and dead letters
      // don't expire.
      const first = found.find((each) => typeof each === 'object') ?? found.find((each) => each === 'waits')
      if (first !== undefined) return first
    }
    return 'ready'
  }

  /** Checks one dependency. If it has a final outcome, this records the failure for the waiter or removes the link. */
  async #checkDependency(token: string, id: string): Promise<Readiness> {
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
   * concurrent move can't hide it. A revived job moves backward, so the unfinished jobs are read again at the end.
   */
  async #dependencyStatus(token: string): Promise<DependencyStatus> {
    const { messages, isUnfinished } = this.#deps
    if (await isUnfinished(token)) return 'open'
    const letter = await messages.last('dead', 'dead', '*', token)
    return (
      (await this.#getFinalStatus(token)) ??
      (letter !== undefined ? 'dead' : (await isUnfinished(token)) ? 'open' : 'unknown')
    )
  }

  async #getFinalStatus(token: string): Promise<DependencyStatus | undefined> {
    const { messages } = this.#deps
    const outcome = await messages.last('outcomes', 'outcome', token)
    return outcome && (isSuccess(outcome.data) ? 'done' : 'failed')
  }

  /** Returns the second-to-last segment of each of a waiter's subjects: a dependency's token, or `failed`. */
  async #listLinks(id: string): Promise<string[]> {
    const { messages } = this.#deps
    const subjects = await messages.subjects('after', messages.subject('after', '*', id))
    return subjects.map((subject) => subject.split('.').at(-2) as string)
  }

  async #storeLink(what: string, id: string, bytes: Uint8Array): Promise<void> {
    const { messages, streams } = this.#deps
    await streams.ensureOptional('after')
    await messages.publish(['after', what, id], bytes)
  }
}

/**
 * Returns an ID that differs even between two jobs with the same key, because their bytes include the time of
 * `enqueue`.
 */
function getWaiterId({ token, bytes }: DependentJob): string {
  return createHash('sha256').update(token).update(bytes).digest('base64url').slice(0, 24)
}
