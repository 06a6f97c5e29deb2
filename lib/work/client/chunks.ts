import type { TelepathineError } from '../../common/errors.js'
import type { ResultSink } from './outgoing.js'
import type { ValueStream } from '../types.js'
import { iteratorEnd, IteratorQueue } from '../../common/async/iterator-queue.js'

/** The streaming call that produces the chunks. */
export interface ChunkSource {
  /** Called when the reader has consumed a chunk, which frees the chunk's flow control credit. */
  consumed(cost: number): void
  cancel(): void
}

/**
 * Exposes the values of a streaming call as an async iterator. Flow control credit limits the number of unread chunks.
 */
export class ChunkStream<T> implements ValueStream<T>, ResultSink {
  endsWhenDeclaredDead = false
  readonly #queue = new IteratorQueue<T>()
  /** The flow control credit used by each unread chunk. */
  readonly #costs: number[] = []
  #source: ChunkSource | undefined

  /** Attaches the stream to its call, which might have already ended. */
  attach(source: ChunkSource): void {
    this.#source = source
  }

  next(): Promise<IteratorResult<T>> {
    const cost = this.#costs.shift()
    if (cost !== undefined) this.#source?.consumed(cost)
    return this.#queue.next()
  }

  return(): Promise<IteratorResult<T>> {
    this.#queue.clear()
    this.#costs.length = 0
    if (!this.#queue.isEnded) {
      this.#queue.end()
      this.#source?.cancel()
    }
    return Promise.resolve(iteratorEnd)
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.return()
  }

  chunk(value: unknown, cost: number): void {
    this.#queue.push(value as T)
    if (this.#queue.unreadItems.length > 0) this.#costs.push(cost)
    else this.#source?.consumed(cost)
  }

  done(value: unknown): void {
    if (value !== undefined && !this.#queue.isEnded) this.chunk(value, 0)
    this.#queue.end()
  }

  failed(error: TelepathineError): void {
    this.#queue.end(error)
  }
}
