/** Messages between a peer and the thread of its queue engine. */
import type { MessagePort, Worker } from 'node:worker_threads'
import type { Capability, Delivery, EngineSettings } from '../engine.js'

/** The `workerData` of the thread. */
export interface ThreadData {
  readonly kind: 'jetstream' | 'amqp'
  readonly url: string
  readonly settings: EngineSettings
}

/** A call of one of the engine's methods. */
export interface ThreadRequest {
  readonly serial: number
  readonly method: string
  readonly args: readonly unknown[]
}

/** What the thread reports. `consumer`, `watch` and `lock` are the serials of the requests that began them. */
export type ThreadReport =
  | { readonly kind: 'open'; readonly priorityMax: number; readonly capabilities: readonly Capability[] }
  | { readonly kind: 'done'; readonly serial: number; readonly result: unknown }
  | { readonly kind: 'failed'; readonly serial: number; readonly error: ThreadError }
  | { readonly kind: 'deliver'; readonly consumer: number; readonly delivery: Delivery }
  | { readonly kind: 'outcome'; readonly watch: number; readonly outcome: Uint8Array | undefined }
  | { readonly kind: 'cancelled'; readonly delivery: Pick<Delivery, 'id' | 'token'> }
  | { readonly kind: 'lost'; readonly lock: number; readonly why: string }

export interface ThreadError {
  /** An error code of the package, or `ERR_MODULE_NOT_FOUND`. */
  readonly code: string
  readonly message: string
}

/**
 * Sends items to another thread. Items of one turn of the event loop travel in one message, as each message costs
 * time, regardless of its size.
 */
export class Mailbox<T> {
  readonly #port: MessagePort | Worker
  #items: T[] = []

  constructor(port: MessagePort | Worker) {
    this.#port = port
  }

  send(item: T): void {
    this.#items.push(item)
    if (this.#items.length > 1) return
    const port = this.#port
    setImmediate(() => {
      const items = this.#items
      this.#items = []
      port.postMessage(items)
    })
  }
}

/** Copies bytes that are part of a larger buffer, as all of that buffer would be sent. */
export function detached(bytes: Uint8Array): Uint8Array {
  return bytes.byteLength === bytes.buffer.byteLength ? bytes : new Uint8Array(bytes)
}
