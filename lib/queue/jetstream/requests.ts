import { randomBytes } from 'node:crypto'
import type { Msg, MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { ServerCode } from './codes.js'

/** Maximum number of requests that one operation sends concurrently. */
export const maxConcurrentRequests = 64

interface PendingResponse {
  readonly dueAt: number
  readonly resolve: (response: Msg) => void
  readonly reject: (error: Error) => void
}

/**
 * Sends requests to the server, using one subscription and one timer for all of them. The client's own `request`
 * creates a timer and two errors with stack traces each time, which costs more than the rest of the request.
 */
export class NatsRequests {
  readonly #nc: NatsConnection
  readonly #timeoutMs: number
  readonly #inbox = `_INBOX.${randomBytes(12).toString('hex')}`
  /**
   * The pending requests by ID, oldest first. Its size is bounded by the number of concurrent requests that callers
   * make.
   */
  readonly #pendingRequests = new Map<string, PendingResponse>()
  #lastRequestId = 0
  #timer: NodeJS.Timeout | undefined

  constructor(nc: NatsConnection, timeoutMs: number) {
    this.#nc = nc
    this.#timeoutMs = timeoutMs
    nc.subscribe(`${this.#inbox}.*`, { callback: (_, message) => this.#handleResponse(message) })
  }

  /**
   * Resolves to the server's response, even if it reports an error. Rejects on a timeout, if no subscriber is listening
   * on the subject, or if `close` is called.
   */
  request(subject: string, bytes: Uint8Array, headers?: MsgHdrs): Promise<Msg> {
    return new Promise((resolve, reject) => {
      const serial = (++this.#lastRequestId).toString(36)
      this.#nc.publish(subject, bytes, { reply: `${this.#inbox}.${serial}`, ...(headers && { headers }) })
      this.#pendingRequests.set(serial, { dueAt: Date.now() + this.#timeoutMs, resolve, reject })
      this.#timer ??= setTimeout(() => this.#rejectTimedOut(), this.#timeoutMs)
    })
  }

  close(): void {
    clearTimeout(this.#timer)
    for (const { reject } of this.#pendingRequests.values()) reject(new Error('the connection is closed'))
    this.#pendingRequests.clear()
  }

  #handleResponse(response: Msg): void {
    const serial = response.subject.slice(this.#inbox.length + 1)
    const code = ServerCode.noResponders
    const pending = this.#pendingRequests.get(serial)
    this.#pendingRequests.delete(serial)
    const hasNoResponders = response.data.length === 0 && response.headers?.code === code
    if (hasNoResponders) pending?.reject(Object.assign(new Error('no responders'), { code }))
    else pending?.resolve(response)
  }

  #rejectTimedOut(): void {
    this.#timer = undefined
    const now = Date.now()
    for (const [serial, { dueAt, reject }] of this.#pendingRequests) {
      if (dueAt > now) {
        this.#timer = setTimeout(() => this.#rejectTimedOut(), dueAt - now)
        return
      }
      this.#pendingRequests.delete(serial)
      reject(Object.assign(new Error(`no response within ${this.#timeoutMs} ms`), { code: ServerCode.timeout }))
    }
  }
}

export async function forEachInBatches(items: readonly string[], act: (item: string) => Promise<void>): Promise<void> {
  for (let at = 0; at < items.length; at += maxConcurrentRequests)
    await Promise.all(items.slice(at, at + maxConcurrentRequests).map(act))
}
