/** Messages between a peer and the thread of its queue engine. */
import type { MessagePort, Worker } from 'node:worker_threads'
import type { Delivery, EngineSettings } from '../engine.js'
import type { FailureInfo } from '../failures.js'
import type { LeaseThreadData } from '../postgres/lease-thread.js'
import type { NetworkDefaults } from './network-defaults.js'

/** The `workerData` of the thread. */
export type ThreadData = ThreadEngineConfig & { readonly network: NetworkDefaults }

/** Specifies which engine the thread opens. */
export type ThreadEngineConfig =
  | { readonly kind: 'jetstream' | 'amqp'; readonly url: string; readonly settings: EngineSettings }
  | LeaseThreadData

/**
 * Requests that stand in for the engine methods that take callbacks, because functions can't be sent to a thread.
 * `serial` identifies the request that started the consumer, watch or lock.
 */
export interface CallbackMethods {
  consume(service: string, concurrency: number): void
  stopConsuming(serial: number): void
  watch(token: string): void
  stopWatching(serial: number): void
  /** Returns the fencing token, or undefined if the wait was aborted. */
  lock(name: string): number | undefined
  stopLocking(serial: number): void
  unlock(serial: number): void
}

export interface ThreadRequest {
  readonly serial: number
  /** The name of one of the {@link CallbackMethods}, or the path of an engine method. */
  readonly method: string
  readonly args: readonly unknown[]
}

/**
 * A message from the thread. `consumer`, `watch` and `lock` are the serial numbers of the requests that started them.
 */
export type ThreadReport =
  | { readonly kind: 'open'; readonly maxPriority: number; readonly methods: readonly string[] }
  | { readonly kind: 'done'; readonly serial: number; readonly result: unknown }
  | { readonly kind: 'failed'; readonly serial: number; readonly error: ThreadError }
  | { readonly kind: 'deliver'; readonly consumer: number; readonly delivery: Delivery }
  | { readonly kind: 'outcome'; readonly watch: number; readonly outcome: Uint8Array | undefined }
  | { readonly kind: 'cancelled'; readonly delivery: Pick<Delivery, 'id' | 'token'> }
  | { readonly kind: 'lost'; readonly lock: number; readonly why: string }

export interface ThreadError extends Partial<FailureInfo> {
  /** A `TelepathineError` code, or `ERR_MODULE_NOT_FOUND`. */
  readonly code: string
  readonly message: string
}

/**
 * Sends items to another thread. All items from one event loop iteration are sent in a single message, because each
 * message has a fixed cost regardless of its size.
 */
export class MessageBatcher<T> {
  readonly #port: MessagePort | Worker
  #items: T[] = []

  constructor(port: MessagePort | Worker) {
    this.#port = port
  }

  send(item: T): void {
    this.#items.push(copyBufferViews(item))
    if (this.#items.length > 1) return
    const port = this.#port
    setImmediate(() => {
      const items = this.#items
      this.#items = []
      port.postMessage(items)
    })
  }
}

/**
 * Prepares a value for `postMessage` by copying any byte array that is a view of a large buffer, because the whole
 * buffer would otherwise be sent. Small arrays keep sharing Node.js's buffer pool, because each separate buffer in a
 * message costs time. It recurses into arrays and objects, and doesn't modify the original.
 */
export function copyBufferViews<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  if (ArrayBuffer.isView(value)) {
    const isPart = value.buffer.byteLength > Math.max(value.byteLength, Buffer.poolSize)
    return isPart ? (Buffer.from(value as T & Uint8Array) as T) : value
  }
  if (Array.isArray(value)) return value.map(copyBufferViews) as T
  let result = value
  for (const key in value) {
    const field = copyBufferViews(value[key])
    if (field !== value[key]) result = { ...result, [key]: field }
  }
  return result
}
