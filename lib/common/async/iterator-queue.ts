import { Fifo } from './fifo.js'
import type { Deferred } from './wait.js'

/** The result that an iterator returns after its last item. */
export const iteratorEnd = { done: true, value: undefined } as const

/** The queue behind an async iterator. It buffers items until they are read, and pending reads until items arrive. */
export class IteratorQueue<T> {
  /** The buffered items, oldest first. The queue's owner may drop some. */
  readonly unreadItems = new Fifo<T>()
  isEnded = false
  readonly #readers: Omit<Deferred<IteratorResult<T>>, 'promise'>[] = []
  #error: Error | undefined

  get hasReaders(): boolean {
    return this.#readers.length > 0
  }

  next(): Promise<IteratorResult<T>> {
    if (this.unreadItems.length > 0) return Promise.resolve({ done: false, value: this.unreadItems.shift() as T })
    if (!this.isEnded) return new Promise((resolve, reject) => this.#readers.push({ resolve, reject }))
    const error = this.#error
    this.#error = undefined
    return error === undefined ? Promise.resolve(iteratorEnd) : Promise.reject(error)
  }

  push(value: T): void {
    const reader = this.#readers.shift()
    if (reader === undefined) this.unreadItems.push(value)
    else reader.resolve({ done: false, value })
  }

  /**
   * Ends the iterator once the buffered items have been read. If an error is given, the next read then rejects with it.
   */
  end(error?: Error): void {
    if (this.isEnded) return
    this.isEnded = true
    const failing = error && this.#readers.shift()
    for (const { resolve } of this.#readers.splice(0)) resolve(iteratorEnd)
    if (failing === undefined) this.#error = error
    else failing.reject(error)
  }

  /** Discards the buffered items and any pending error. */
  clear(): void {
    this.unreadItems.clear()
    this.#error = undefined
  }
}
