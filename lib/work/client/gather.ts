import { RemoteError } from '../errors.js'
import type { ResultSink } from './outgoing.js'
import type { Gathered, GatherOutcome, GatherResult, Missing } from '../types.js'
import { iteratorEnd, IteratorQueue } from '../../common/async/iterator-queue.js'
import { deferred } from '../../common/async/wait.js'

interface CancellableCall {
  cancel(why: string): void
}

/**
 * Collects the responses to a `gather` call, for iteration or as a combined result. Holds at most one response per
 * peer.
 */
export class GatherCollector<T = unknown> implements Gathered<T> {
  readonly #results = new Map<string, T>()
  readonly #errors = new Map<string, Error>()
  readonly #missing: Missing[] = []
  readonly #requiredResults: number
  /** The calls in flight, by peer. */
  readonly #calls = new Map<string, CancellableCall>()
  readonly #queue = new IteratorQueue<GatherOutcome<T>>()
  readonly #ended = deferred()
  #haveAllCallsStarted = false
  #error: unknown

  /** @param need the number of results to collect before canceling the remaining calls */
  constructor(need: number) {
    this.#requiredResults = need
  }

  async result(): Promise<GatherResult<T>> {
    if (!this.#queue.isEnded) await this.#ended.promise
    if (this.#error !== undefined) throw this.#error as Error
    const complete = this.#missing.length === 0
    return { results: this.#results, errors: this.#errors, missing: this.#missing, complete }
  }

  next(): Promise<IteratorResult<GatherOutcome<T>>> {
    return this.#error === undefined ? this.#queue.next() : Promise.reject(this.#error)
  }

  return(): Promise<IteratorResult<GatherOutcome<T>>> {
    this.#queue.clear()
    this.#cancel("the stream's reader was closed")
    return Promise.resolve(iteratorEnd)
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.return()
  }

  /** Starts one call to each peer, using the `call` function. */
  start(peers: readonly string[], call: (peer: string, sink: ResultSink) => CancellableCall): void {
    const remaining = new Set(peers)
    const markDone = (peer: string): void => {
      remaining.delete(peer)
      this.#calls.delete(peer)
      if (this.#haveAllCallsStarted && remaining.size === 0) this.#end()
    }
    for (const peer of peers) {
      const started = call(peer, {
        done: (value) => {
          this.#results.set(peer, value as T)
          this.#queue.push({ peer, value: value as T })
          markDone(peer)
          if (this.#results.size >= this.#requiredResults) this.#cancel(`${this.#requiredResults} results are enough`)
        },
        failed: (error) => {
          // The worker did respond: either its handler threw or its schema rejected the input.
          if (error.cause instanceof RemoteError && (error.code === 'ERR_HANDLER' || error.code === 'ERR_VALUE')) {
            this.#errors.set(peer, error)
            this.#queue.push({ peer, error })
          } else {
            this.#missing.push({ peer, reason: error.code })
          }
          markDone(peer)
        },
      })
      // The call may have already failed synchronously.
      if (remaining.has(peer)) this.#calls.set(peer, started)
    }
    this.#haveAllCallsStarted = true
    if (remaining.size === 0) this.#end()
  }

  /** Fails the entire `gather` before any call has started. */
  fail(error: unknown): void {
    this.#error = error
    this.#end()
  }

  #cancel(why: string): void {
    for (const call of this.#calls.values()) call.cancel(why)
  }

  #end(): void {
    this.#queue.end()
    this.#ended.resolve()
  }
}
