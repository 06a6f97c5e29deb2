import { randomBytes } from 'node:crypto'
import { HTTPError } from './errors.js'

/** How long a result is kept after its task finishes. */
const retentionMs = 10 * 60_000
/** Maximum number of pending tasks and stored results combined. */
const maxResults = 1_000
/** Maximum total size of the stored results. Above this, the oldest are evicted. */
const maxTotalResultBytes = 64 << 20

/** An asynchronous task whose client polls for the result. */
export interface AsyncResult {
  readonly token: string
  readonly cancel: () => void
  /** The HTTP status and JSON body to send to the client. Undefined while the task is in progress. */
  outcome: { readonly status: number; readonly text: string } | undefined
}

/**
 * Stores the results of asynchronous tasks for a limited time, so that clients can fetch them by token. Tokens are
 * random, so only a client that was given the token can read the result.
 */
export class AsyncResults {
  readonly #results = new Map<string, AsyncResult & { expires?: NodeJS.Timeout }>()
  #bytes = 0

  /**
   * Adds a pending task.
   *
   * @throws HTTPError 503 if too many tasks are in progress
   */
  add(cancel: () => void): AsyncResult {
    if (this.#results.size >= maxResults && !this.#evictOldestResult()) {
      const message = `at most ${maxResults} asynchronous tasks can be in progress`
      throw new HTTPError(503, 'ERR_OVERLOAD', message, { 'retry-after': '1' })
    }
    const token = randomBytes(18).toString('base64url')
    const result: AsyncResult = { token, cancel, outcome: undefined }
    this.#results.set(token, result)
    return result
  }

  /** Stores the response for a finished task. */
  storeResponse(result: AsyncResult, status: number, text: string): void {
    const stored = this.#results.get(result.token)
    if (!stored) return
    stored.outcome = { status, text }
    this.#bytes += text.length
    stored.expires = setTimeout(() => this.remove(result), retentionMs).unref()
    // Reinsert the entry, so that finished tasks are ordered by completion time and the oldest is evicted first.
    this.#results.delete(result.token)
    this.#results.set(result.token, stored)
    while (this.#bytes > maxTotalResultBytes && this.#evictOldestResult()) continue
  }

  has(token: string): boolean {
    return this.#results.has(token)
  }

  find(token: string): AsyncResult {
    const result = this.#results.get(token)
    if (result) return result
    throw unknownTaskError()
  }

  remove(result: AsyncResult): void {
    const stored = this.#results.get(result.token)
    if (!stored) return
    this.#results.delete(result.token)
    this.#bytes -= stored.outcome?.text.length ?? 0
    clearTimeout(stored.expires)
  }

  /** Cancels all tasks and drops all results. */
  close(): void {
    for (const result of this.#results.values()) {
      this.remove(result)
      if (!result.outcome) result.cancel()
    }
  }

  #evictOldestResult(): boolean {
    for (const result of this.#results.values()) {
      if (!result.outcome) continue
      this.remove(result)
      return true
    }
    return false
  }
}

/** Creates the 404 error for an unknown token. */
export function unknownTaskError(): HTTPError {
  return new HTTPError(404, 'ERR_KEY', 'no task has this token, or its result was dropped')
}
