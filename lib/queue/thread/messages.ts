/** Messages between a peer and the thread of its queue engine. */
import type { MessagePort, Worker } from 'node:worker_threads'
import type {
  Capability,
  Delivery,
  Engine,
  EngineControl,
  EngineDeduping,
  EngineDirectory,
  EngineLists,
  EngineNotices,
  EngineRecords,
  EngineSettings,
  EngineStores,
  EngineValues,
  QueueNotice,
} from '../engine.js'

/** The `workerData` of the thread. */
export type ThreadData =
  | { readonly kind: 'jetstream' | 'amqp'; readonly url: string; readonly settings: EngineSettings }
  | { readonly kind: 'postgres'; readonly config: object; readonly settings: EngineSettings }

/** An argument as it goes to the thread, which knows a delivery by its id. */
type Sent<Args> = { [At in keyof Args]: Args[At] extends Delivery ? number : Args[At] }

/** The methods of `T` as calls to the thread. */
type CallsOf<T, Prefix extends string = ''> = {
  [Name in keyof T & string as `${Prefix}${Name}`]: T[Name] extends (...args: infer Args) => infer Result
    ? { args: Sent<Args>; result: Awaited<Result> }
    : never
}

/** Replaces the methods with callbacks, which cannot be sent. `serial` is that of the request which began it. */
interface CallbackMethods {
  consume(service: string, concurrency: number): void
  stopConsuming(serial: number): void
  watch(token: string): void
  stopWatching(serial: number): void
  /** Returns the token; undefined if the wait was ended. */
  lock(name: string): number | undefined
  stopLocking(serial: number): void
  unlock(serial: number): void
}

/** All calls that the thread answers. A new method of an engine does not compile until both sides have it. */
type ThreadCalls = CallsOf<Omit<Engine, Capability | keyof CallbackMethods | 'priorityMax' | 'random' | 'setup'>> &
  CallsOf<CallbackMethods> &
  CallsOf<Required<EngineValues>, 'values.'> &
  CallsOf<Required<EngineRecords>, 'records.'> &
  CallsOf<Omit<EngineStores, 'changeInPlace'>, 'stores.'> &
  CallsOf<EngineDeduping, 'deduping.'> &
  CallsOf<EngineLists, 'lists.'> &
  CallsOf<EngineDirectory, 'directory.'> &
  CallsOf<Pick<EngineNotices, 'receive' | 'refused'>, 'notices.'> &
  CallsOf<Omit<EngineControl, 'onCancel'>, 'control.'>

export type ThreadMethod = keyof ThreadCalls
export type ArgsOf<Method extends ThreadMethod> = ThreadCalls[Method]['args']
export type ResultOf<Method extends ThreadMethod> = ThreadCalls[Method]['result']

export interface ThreadRequest<Method extends ThreadMethod = ThreadMethod> {
  readonly serial: number
  readonly method: Method
  readonly args: ArgsOf<Method>
}

/** What the thread reports. `consumer`, `watch` and `lock` are the serials of the requests that began them. */
export type ThreadReport =
  | {
      readonly kind: 'open'
      readonly priorityMax: number
      readonly capabilities: readonly Capability[]
      readonly process?: string | undefined
      readonly setup?: unknown
    }
  | { readonly kind: 'done'; readonly serial: number; readonly result: unknown }
  | { readonly kind: 'failed'; readonly serial: number; readonly error: ThreadError }
  | { readonly kind: 'deliver'; readonly consumer: number; readonly delivery: Delivery }
  | { readonly kind: 'outcome'; readonly watch: number; readonly outcome: Uint8Array | undefined }
  | { readonly kind: 'cancelled'; readonly delivery: Pick<Delivery, 'id' | 'token'> }
  | { readonly kind: 'notice'; readonly notice: QueueNotice }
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

/**
 * Copies bytes that are part of a large buffer, as all of that buffer would be sent. Small ones share Node.js's pool,
 * because each buffer of a message costs time.
 */
export function detached(bytes: Uint8Array): Uint8Array {
  return bytes.buffer.byteLength <= Math.max(bytes.byteLength, Buffer.poolSize) ? bytes : Buffer.from(bytes)
}
