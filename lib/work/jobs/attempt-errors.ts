/**
 * Stores the error of a failed attempt while its job waits for the retry. Each error is an encoded outcome in a blob of
 * its own, which expires `keep` after the retry is due.
 *
 * A blob's ID names both the job and the attempt, so a crashed attempt has no error. It also includes a hash of the job
 * record, because a token outlives its job if the job is replaced or its key is reused.
 */
import { createHash } from 'node:crypto'
import { createDebug } from '../../common/debug.js'
import type { TelepathineError } from '../../common/errors.js'
import { firstAttempt } from '../../queue/attempts.js'
import type { Delivery, Engine, FoundJob } from '../../queue/engine.js'
import { decodeOutcome, encodeOutcome, jobError, type JobFailure } from './job.js'

const log = createDebug('telepathine:work')

/** Maximum size of a stored error, in bytes. A larger error loses its `data`, and then its causes. */
const maxErrorBytes = 64 << 10
/**
 * The limit on the errors that are waiting to be written, each of which counts as its size plus `writeOverheadBytes`.
 * Retries don't wait for these writes, so jobs can fail faster than the engine stores their errors.
 */
const maxPendingBytes = 4 << 20
const writeOverheadBytes = 1 << 10

export class AttemptErrors {
  readonly #engine: Engine
  /** Only an engine that can list jobs reports a job's attempts, without which its error can't be found. */
  readonly #isSupported: boolean
  #pendingBytes = 0

  constructor(engine: Engine) {
    this.#engine = engine
    this.#isSupported = engine.lists !== undefined
  }

  /**
   * Stores an attempt's error in the background, and deletes the previous attempt's. If that fails, the job only lacks
   * its error.
   *
   * @param delayMs the time until the retry is due
   */
  save({ token, bytes, attempt }: Delivery, failure: JobFailure, delayMs: number): void {
    if (!this.#isSupported || this.#pendingBytes >= maxPendingBytes) return
    const prefix = blobIdPrefix(token, bytes)
    const encoded = encodeOutcome(failure, maxErrorBytes)
    const cost = encoded.length + writeOverheadBytes
    this.#pendingBytes += cost
    const writes = [this.#engine.putBlob(prefix + attempt, encoded, true, delayMs)]
    if (attempt > firstAttempt) writes.push(this.#engine.dropBlob(prefix + (attempt - 1)))
    const logged = writes.map((write) => write.catch((error: unknown) => log('%s: %O', token, error)))
    void Promise.all(logged).then(() => (this.#pendingBytes -= cost))
  }

  /** Resolves to the error of one attempt of an unfinished job, or to undefined if none is stored. */
  async read({ token, bytes }: FoundJob, attempt: number): Promise<TelepathineError | undefined> {
    if (!this.#isSupported || bytes === undefined || attempt < firstAttempt) return undefined
    const stored = await this.#engine.blob(blobIdPrefix(token, bytes) + attempt)
    const failure = stored && decodeOutcome(stored)
    return failure?.isDone === false ? jobError(failure) : undefined
  }

  /**
   * Deletes a dead letter's errors, because a retry starts over at the first attempt. Any attempt's error might still
   * be stored, since an attempt that crashes doesn't delete the previous one.
   */
  async clearIfDead(token: string): Promise<void> {
    const { state, bytes, outcome } = (this.#isSupported ? await this.#engine.find(token) : undefined) ?? {}
    if (state !== 'dead' || bytes === undefined || outcome === undefined) return
    const prefix = blobIdPrefix(token, bytes)
    const length = decodeOutcome(outcome)?.attempt ?? 0
    await Promise.all(Array.from({ length }, (_, at) => this.#engine.dropBlob(prefix + (firstAttempt + at))))
  }
}

function blobIdPrefix(token: string, job: Uint8Array): string {
  return `${token}-${createHash('sha256').update(job).digest('base64url').slice(0, 12)}-`
}
