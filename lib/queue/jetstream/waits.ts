import { createHash } from 'node:crypto'
import type { Readiness } from '../engine.js'
import { type Fate, isSuccess } from '../predecessors.js'
import { type Messages, noBytes } from './messages.js'
import { inBatches, requestsMax } from './requests.js'
import type { Streams } from './streams.js'

/** A job, whose token may have been used before. */
export interface Waiter {
  readonly token: string
  readonly bytes: Uint8Array
}

export interface StreamWaitsDeps {
  readonly messages: Messages
  readonly streams: Streams
  /** Whether the job waits or runs. */
  readonly isOpen: (token: string) => Promise<boolean>
}

/**
 * Jobs that wait for others, in a stream that exists only if there have been any.
 *
 * ```
 * <name>.after.<predecessor>.<waiter>   a predecessor that is not known to be done
 * <name>.after.failed.<waiter>          the token of a predecessor that has failed permanently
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
   * Links a job to its open predecessors, and records a predecessor that has already failed. Resolves to the token of
   * an unknown predecessor, if there is one.
   */
  async link(waiter: Waiter, tokens: readonly string[]): Promise<string | undefined> {
    const id = idOf(waiter)
    let unknown = tokens.find((token) => token === waiter.token)
    await inBatches(
      tokens.filter((token) => token !== waiter.token),
      async (token) => {
        let fate = await this.#fateOf(token)
        if (fate === 'open' || fate === 'dead') {
          await this.#store(token, id, noBytes)
          fate = (await this.#finalFateOf(token)) ?? fate
        }
        if (fate === 'failed') await this.#store('failed', id, Buffer.from(token))
        if (fate === 'unknown') unknown ??= token
      },
    )
    return unknown
  }

  /**
   * Looks at the predecessors of a linked job. `wasWaiting`: whether the job still had links, and so cannot have begun
   * before.
   */
  async check(waiter: Waiter): Promise<{ readonly readiness: Readiness; readonly wasWaiting: boolean }> {
    const id = idOf(waiter)
    const links = await this.#links(id)
    return { readiness: await this.#check(id, links), wasWaiting: links.length > 0 }
  }

  /**
   * If a job has failed permanently, records the failure for its waiters and removes the job's own links.
   */
  async passFailure(job: Waiter): Promise<void> {
    const { messages } = this.#deps
    const id = idOf(job)
    const [links, own] = await Promise.all([
      messages.subjects('after', messages.subject('after', job.token, '*')),
      this.#links(id),
    ])
    if (links.length + own.length === 0 || (await this.#finalFateOf(job.token)) !== 'failed') return
    await inBatches(links, (link) => this.#store('failed', link.split('.').at(-1) as string, Buffer.from(job.token)))
    if (own.length > 0) await messages.purge('after', messages.subject('after', '*', id))
  }

  async #check(id: string, links: readonly string[]): Promise<Readiness> {
    const { messages } = this.#deps
    const failure = links.includes('failed') && (await messages.last('after', 'after', 'failed', id))
    if (failure) return { failed: new TextDecoder().decode(failure.data) }
    const tokens = links.filter((link) => link !== 'failed')
    for (let at = 0; at < tokens.length; at += requestsMax) {
      const found = await Promise.all(tokens.slice(at, at + requestsMax).map((token) => this.#look(token, id)))
      // The check may stop at an open predecessor: other failures are passed on anyway, and dead letters stay stored.
      const first = found.find((each) => typeof each === 'object') ?? found.find((each) => each === 'waits')
      if (first !== undefined) return first
    }
    return 'ready'
  }

  /** Looks at one predecessor, and stores its final outcome with the waiter. */
  async #look(token: string, id: string): Promise<Readiness> {
    const { messages } = this.#deps
    const fate = await this.#fateOf(token)
    if (fate === 'open') return 'waits'
    if (fate === 'failed') await this.#store('failed', id, Buffer.from(token))
    if (fate === 'failed' || fate === 'dead') return { failed: token }
    await messages.purge('after', messages.subject('after', token, id))
    return 'ready'
  }

  /**
   * Reads the streams in the order in which a job moves, so that a moving job is not missed. A revived job moves back,
   * so the open jobs are read again at the end.
   */
  async #fateOf(token: string): Promise<Fate> {
    const { messages, isOpen } = this.#deps
    if (await isOpen(token)) return 'open'
    const letter = await messages.last('dead', 'dead', '*', token)
    return (
      (await this.#finalFateOf(token)) ?? (letter !== undefined ? 'dead' : (await isOpen(token)) ? 'open' : 'unknown')
    )
  }

  async #finalFateOf(token: string): Promise<Fate | undefined> {
    const { messages } = this.#deps
    const outcome = await messages.last('outcomes', 'outcome', token)
    return outcome && (isSuccess(outcome.data) ? 'done' : 'failed')
  }

  /** Returns the second-to-last segment of each of a waiter's subjects: a predecessor's token, or `failed`. */
  async #links(id: string): Promise<string[]> {
    const { messages } = this.#deps
    const subjects = await messages.subjects('after', messages.subject('after', '*', id))
    return subjects.map((subject) => subject.split('.').at(-2) as string)
  }

  async #store(what: string, id: string, bytes: Uint8Array): Promise<void> {
    const { messages, streams } = this.#deps
    await streams.use('after')
    await messages.publish(['after', what, id], bytes)
  }
}

/** Differs between two jobs with one key, as their bytes contain the time of `enqueue`. */
function idOf({ token, bytes }: Waiter): string {
  return createHash('sha256').update(token).update(bytes).digest('base64url').slice(0, 24)
}
