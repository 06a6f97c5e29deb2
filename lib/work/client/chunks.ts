import type { TelepathineError } from '../../common/errors.js'
import type { ResultSink } from './outgoing.js'
import type { ValueStream } from '../types.js'

/** The call that the chunks come from. */
export interface ChunkSource {
  /** The reader has taken a chunk, which frees its credit. */
  consumed(cost: number): void
  cancel(): void
}

interface Chunk<T> {
  readonly value: T
  readonly cost: number
}

interface Reader<T> {
  resolve(result: IteratorResult<T>): void
  reject(error: unknown): void
}

const end = { done: true, value: undefined } as const

/** The values of a streamed call as an async iterator. The credit of the call bounds the unread chunks. */
export class ChunkStream<T> implements ValueStream<T>, ResultSink {
  readonly #unread: Chunk<T>[] = []
  readonly #readers: Reader<T>[] = []
  #source: ChunkSource | undefined
  #isEnded = false
  /** Reported once, after the unread chunks. */
  #error: unknown

  /** Connects the stream to its call, which may have ended already. */
  begin(source: ChunkSource): void {
    this.#source = source
  }

  next(): Promise<IteratorResult<T>> {
    const chunk = this.#unread.shift()
    if (chunk !== undefined) {
      this.#source?.consumed(chunk.cost)
      return Promise.resolve({ done: false, value: chunk.value })
    }
    if (!this.#isEnded) return new Promise((resolve, reject) => this.#readers.push({ resolve, reject }))
    const error = this.#error
    this.#error = undefined
    return error === undefined ? Promise.resolve(end) : Promise.reject(error)
  }

  return(): Promise<IteratorResult<T>> {
    this.#unread.length = 0
    this.#error = undefined
    if (!this.#isEnded) {
      this.#end()
      this.#source?.cancel()
    }
    return Promise.resolve(end)
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.return()
  }

  chunk(value: unknown, cost: number): void {
    const reader = this.#readers.shift()
    if (reader === undefined) {
      this.#unread.push({ value: value as T, cost })
      return
    }
    this.#source?.consumed(cost)
    reader.resolve({ done: false, value: value as T })
  }

  done(value: unknown): void {
    if (this.#isEnded) return
    if (value !== undefined) this.chunk(value, 0)
    this.#end()
  }

  failed(error: TelepathineError): void {
    if (this.#isEnded) return
    this.#error = error
    const [reader] = this.#readers.splice(0, 1)
    this.#end()
    if (reader === undefined) return
    this.#error = undefined
    reader.reject(error)
  }

  #end(): void {
    this.#isEnded = true
    for (const reader of this.#readers.splice(0)) reader.resolve(end)
  }
}
